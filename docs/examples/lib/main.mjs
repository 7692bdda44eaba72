// Starts an example: its nodes, their load balancer, and a web server with its backend and page.
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { fileURLToPath } from "node:url";
import { Emitter } from "@tidings/emitter";
import { Api } from "@tidings/emitter/api";
import express from "express";
import { startBalancer } from "./balancer.mjs";
import { configureHook, serveHook } from "./hook.mjs";
import { demoLogin } from "./login.mjs";
import { isRunning, startNodes } from "./nodes.mjs";
import { servePage } from "./page.mjs";

/**
 * What an example's backend receives.
 * @typedef {object} Context
 * @property {express.Router} api Routes under /api. `response.locals.user` is the caller.
 * @property {import("./hook.mjs").HookHandlers} hooks Takes a handler for each of `HOOK_EVENTS`.
 * @property {Emitter} tidings Queues events.
 * @property {Api} tidingsApi Waits for the node, but not as long as the node waits for a hook.
 */

const EXAMPLES = ["chat", "notifications", "answer", "dashboard", "portfolio"];

/** @param {string} relative @returns {string} */
const pathOf = (relative) => fileURLToPath(new URL(relative, import.meta.url));

/** @typedef {{ app: express.Express, url: string, origins: string }} Site */

/** @param {string} name @returns {Promise<string>} The page's URL. */
async function startExample(name) {
  const app = express();
  const server = app.listen(Number(process.env.PORT ?? 3000), "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address();
  const url = `http://127.0.0.1:${port}`;
  const site = { app, url, origins: `${url},http://localhost:${port}` };
  const gateway = await (name === "portfolio" ? startPortfolio(site) : startWithDemoLogin(site, name));
  app.use(await servePage(name, gateway));
  return url;
}

/** @param {Site} site @returns {Promise<string>} The node's public URL. */
async function startPortfolio({ app, url, origins }) {
  const { startMongod } = await import("./mongod.mjs");
  const { createApi } = await import("../portfolio/backend.mjs");
  const { HOOK_EVENTS, WatchedSymbols } = await import("../portfolio/watched.mjs");
  const hook = { url: `${url}/hook`, secret: randomUUID(), events: HOOK_EVENTS };
  const [key, databaseUrl] = [randomUUID(), await startMongod()];
  const [{ addresses }] = await startNodes(1, {
    TIDINGS_CONFIG: configureHook(pathOf("../portfolio/tidings.toml"), hook),
    TIDINGS_API_KEY: key,
    TIDINGS_HTTP__ORIGINS: origins,
    DATABASE_URL: databaseUrl,
  });
  const tidings = new Emitter({ url: addresses.private, key });
  const watched = new WatchedSymbols();
  app.post("/hook", watched.serveHook(hook.secret));
  void watched.load(new Api({ url: addresses.private, key }));
  app.use("/api", await createApi({ databaseUrl, sessionSecret: randomUUID(), tidings, watched }));
  return `http://${addresses.public}`;
}

/** @param {Site} site @param {string} name @returns {Promise<string>} The nodes' public URL. */
async function startWithDemoLogin({ app, url, origins }, name) {
  const { start, NODE_COUNT = 1, HOOK_EVENTS } = await import(`../${name}/backend.mjs`);
  const [key, secret] = [randomUUID(), randomUUID()];
  const config = pathOf(`../${name}/tidings.toml`);
  const hook = { url: `${url}/hook`, secret: randomUUID(), events: HOOK_EVENTS };
  const nodes = await startNodes(NODE_COUNT, {
    TIDINGS_CONFIG: HOOK_EVENTS ? configureHook(config, hook) : config,
    TIDINGS_API_KEY: key,
    TIDINGS_AUTH__JWT__SECRET: secret,
    TIDINGS_HTTP__ORIGINS: origins,
  });
  const publicBalancer = await startBalancer(nodes);
  const privateUrls = nodes.map(({ addresses }) => addresses.private);

  const api = express.Router();
  const hooks = {};
  start({
    api,
    hooks,
    tidings: new Emitter({ url: privateUrls, key }),
    tidingsApi: new Api({ url: privateUrls, key, timeout: 2000 }),
  });
  if (NODE_COUNT > 1) {
    api.post("/kill", (_, response) => {
      if (!nodes.every(isRunning)) return response.status(409).send("One node is already dead, and the other two are the quorum.");
      publicBalancer.busiestNode().child.kill("SIGKILL");
      response.sendStatus(204);
    });
  }

  app.post("/hook", serveHook(hook.secret, hooks));
  app.use("/api", express.json(), demoLogin(secret), api);
  return publicBalancer.url;
}

// Without a handler, a signal would skip the "exit" event, which stops the nodes.
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => process.exit());

try {
  const name = process.argv[2];
  if (!EXAMPLES.includes(name)) throw new Error(`choose one of ${EXAMPLES.join(", ")}`);
  console.log(`Open ${await startExample(name)}/ (Ctrl+C stops the example)`);
} catch (error) {
  const hint = error.code === "EADDRINUSE" ? "; set PORT to a free port" : "";
  console.error(`failed to start the example: ${error.message}${hint}`);
  process.exit(1);
}
