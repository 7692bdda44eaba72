// The manual's Vue and Svelte components under Vite: rendered on the server, hydrated in Chromium, and hot reloaded.
import assert from "node:assert/strict";
import { appendFileSync, mkdirSync, symlinkSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { svelte } from "@sveltejs/vite-plugin-svelte";
import vue from "@vitejs/plugin-vue";
import { createServer as createVite } from "vite";
import { once, until } from "../../clients/lib/check.mjs";
import { connectClient, subscribe } from "../../clients/lib/clients.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { atExit, createTempDir, startNode } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";
import { folder } from "../../clients/link/installed.mjs";
import { openBrowser } from "../../browser/chromium.mjs";
import { listen } from "../../browser/site.mjs";
import { CLOSED_URL } from "../backend-libraries/support.mjs";
import { waitForTexts } from "../examples/support.mjs";
import { apiOf, TIMEOUT_MS } from "../streams/support.mjs";

const example = (name) => docExample("vue-and-svelte.md", `frameworks-${name}`);
const node = await startNode(atExit, `http.origins = ["*"]\n${example("settings")}\n${JWT_CONFIG}`);
const login = (sub) => hs256({ sub, projects: ["vue", "svelte"] });

const root = createTempDir("vite-");
mkdirSync(join(root, "node_modules"));
symlinkSync(`${folder}/node_modules/@tidings`, join(root, "node_modules/@tidings"));
for (const name of ["vue", "svelte"]) symlinkSync(fileURLToPath(new URL(`../../node_modules/${name}`, import.meta.url)), join(root, "node_modules", name));
for (const [name, content] of Object.entries({
  "package.json": '{ "type": "module" }',
  "app.js": `export const NODE = "${node.url}", getToken = () => "${login("ann").token}";
    export const fetchProject = async (id) => (await fetch("/project/" + id)).json();`,
  "tidings.js": example("client"),
  "Project.vue": example("vue"),
  "Project.svelte": example("svelte"),
  "vue-page.js": `import { createSSRApp } from "vue"; import Project from "./Project.vue";
    export const create = (props) => createSSRApp(Project, props), start = (props, target) => create(props).mount(target);`,
  "vue-server.js": `import { renderToString } from "vue/server-renderer"; import { create } from "./vue-page.js";
    export default (props) => renderToString(create(props));`,
  "svelte-page.js": `import { hydrate } from "svelte"; import Project from "./Project.svelte";
    export const start = (props, target) => hydrate(Project, { props, target });`,
  "svelte-server.js": `import { render } from "svelte/server"; import Project from "./Project.svelte";
    export default (props) => render(Project, { props }).body;`,
})) writeFileSync(join(root, name), content);

const tasks = { vue: {}, svelte: {} };
async function save(id, title) {
  tasks[id][title] = { id: title, title };
  await node.emit(`project:${id}`, tasks[id][title], "saved");
}
const loaderWith = (api) => new Function("api", "queryTasksById", `return ${example("backend")}`)(api, (id) => structuredClone(tasks[id]));
// On a busy machine, `offset` can give up although the node is running.
const loadProject = (id) => until("a project has an offset", () => loaderWith(apiOf(node))(id).then((it) => it.offset && it), TIMEOUT_MS);

let loads = 0;
const server = createServer((request, response) => vite.middlewares(request, response, async () => {
  const [, route, id] = request.url.split("/");
  if (!id) return response.writeHead(404).end();
  const project = await (route === "outage" ? loaderWith(apiOf({ privateUrl: CLOSED_URL })) : loadProject)(id);
  if (route === "project") return response.end(++loads && JSON.stringify(project));
  const html = await (await vite.ssrLoadModule(`/${id}-server.js`)).default({ project });
  await save(id, `after-${route}`);
  response.setHeader("content-type", "text/html").end(`<!doctype html><link rel="icon" href="data:,"><main>${html}</main><script type="module">
    import "/@vite/client"; import { start } from "/${id}-page.js"; start(${JSON.stringify({ project })}, document.querySelector("main"));</script>`);
}));
const vite = await createVite({
  root,
  configFile: false,
  appType: "custom",
  logLevel: "warn",
  plugins: [vue(), svelte({ configFile: false })],
  // A dependency that Vite discovered later would reload the page.
  optimizeDeps: { include: ["@tidings/client", "vue"], noDiscovery: true },
  server: { middlewareMode: true, ws: { server } },
});
const url = await listen(server);

const { context, closeBrowser } = await openBrowser();
context.setDefaultTimeout(TIMEOUT_MS);
try {
  for (const id of Object.keys(tasks)) {
    const [page, problems] = [await context.newPage(), []];
    page.on("pageerror", (error) => problems.push(error));
    page.on("console", (message) => ["warning", "error"].includes(message.type()) && problems.push(message.text()));
    const bob = await connectClient(node, login("bob"));
    await subscribe(bob, "project", { id });
    const showsAll = () => waitForTexts(page, "li, p", ...Object.keys(tasks[id]), "ann, bob").finally(() => assert.deepEqual(problems, []));
    const sockets = async () => (await node.api("GET", "/users/ann")).sockets.map((it) => it.id);
    await save(id, "rendered");

    for (const [route, expectedLoads] of [["outage", 1], ["page", 0]]) {
      loads = 0;
      assert.match(await (await page.goto(`${url}/${route}/${id}`)).text(), /<li>rendered<\/li>/);
      await showsAll();
      assert.equal(loads, expectedLoads);
    }
    await Promise.all([once(bob, "wave", TIMEOUT_MS), page.click("button")]);

    const [before] = await until("only the page is connected", () => sockets().then((ids) => ids.length === 1 && ids), TIMEOUT_MS);
    page.on("load", () => problems.push("a full reload"));
    appendFileSync(join(root, "tidings.js"), "\n");
    await until("another socket has replaced it", () => sockets().then((ids) => ids.length === 1 && ids[0] !== before), TIMEOUT_MS);
    await save(id, "hot");
    await showsAll();
    await page.close();
  }
} finally {
  await closeBrowser();
}
process.exit();
