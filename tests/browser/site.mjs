// What a page needs around the nodes: a web server with its bundled script, and a load balancer.
import { once } from "node:events";
import { createServer as createHttpServer } from "node:http";
import { connect, createServer } from "node:net";
import { fileURLToPath } from "node:url";
import { build } from "esbuild";
import { folder as packages } from "../clients/link/installed.mjs";

export async function listen(server) {
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

/** Serves a page with the script `site.script` at every path. */
export async function startSite() {
  const site = {};
  site.url = await listen(
    createHttpServer(({ url }, response) => {
      if (url === "/main.js") return response.setHeader("content-type", "text/javascript").end(site.script);
      response.setHeader("content-type", "text/html; charset=utf-8");
      response.end('<!doctype html><div id="root"></div><script type="module" src="/main.js"></script>');
    }),
  );
  return site;
}

/** Bundles an example from the manual, with `app` as the `./app.js` that it imports. */
export async function bundle(example, app) {
  const provideApp = (bundler) => {
    bundler.onResolve({ filter: /^\.\/app\.js$/ }, () => ({ path: "app.js", namespace: "app" }));
    bundler.onLoad({ filter: /./, namespace: "app" }, () => ({ contents: app }));
  };
  const { outputFiles } = await build({
    stdin: { contents: example, loader: "jsx", resolveDir: fileURLToPath(new URL(".", import.meta.url)) },
    nodePaths: [`${packages}/node_modules`, fileURLToPath(new URL("../node_modules", import.meta.url))],
    bundle: true,
    write: false,
    format: "esm",
    jsx: "automatic",
    // StrictMode mounts components twice only in development.
    define: { "process.env.NODE_ENV": '"development"' },
    plugins: [{ name: "app", setup: provideApp }],
  });
  return outputFiles[0].text;
}

/** Forwards TCP connections to a node. `switchTo` cuts them all; with `undefined`, new ones are refused. */
export async function startBalancer(target) {
  const clients = new Set();
  const server = createServer((client) => {
    if (!target) return client.destroy();
    const upstream = connect(new URL(target.url).port, "127.0.0.1");
    clients.add(client);
    client.pipe(upstream).pipe(client);
    upstream.on("error", () => client.destroy());
    client.on("error", () => {}).on("close", () => clients.delete(client) && upstream.destroy());
  });
  const switchTo = (node) => {
    target = node;
    for (const client of clients) client.destroy();
  };
  return { url: await listen(server), switchTo };
}
