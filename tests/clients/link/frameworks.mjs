// Servers as frameworks and tools make them:
//   node link/frameworks.mjs URL PUBLIC            of a node, its private and its public side
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { io as connect } from "socket.io-client";
import { folder, installed } from "./installed.mjs";

const { WebSocket } = createRequire(`${folder}/package.json`)("ws");
const { Server } = await installed();
const [tidings, direct] = process.argv.slice(2);
const warnings = [];
process.on("warning", ({ message }) => warnings.push(message));

// On all addresses, as `listen(port)` has it.
const listening = async () => {
  const http = createServer().listen(0);
  await once(http, "listening");
  return { http, url: `http://127.0.0.1:${http.address().port}` };
};
const ask = async (url, headers) => {
  const answer = await fetch(url, { headers });
  return [answer.status, await answer.text(), answer.headers.get("access-control-allow-origin")];
};
const first = (path, transport) => `${path}/?EIO=4&transport=${transport}`;

// Browsersync gives its options to `attach`. Pages of other servers come, too.
const tool = await listening();
const sync = new Server({ tidings });
sync.attach(tool.http, { path: "/sync/socket.io", cors: { origin: (origin, answer) => answer(null, origin) } });
sync.on("connection", (socket) => socket.emit("hello"));
await once(sync.engine, "linked");
const page = { origin: "http://pages.example" };
const [status, , allowed] = await ask(tool.url + first("/sync/socket.io", "polling"), page);
assert.deepEqual([status, allowed], [200, page.origin]);
for (const url of [tool.url, direct]) {
  const client = connect(url, { path: "/sync/socket.io", forceNew: true });
  await once(client, "hello");
  client.close();
}

// Node writes addresses so where a server listens on both kinds; some applications take them apart.
const target = first(`${tool.url.replace("http", "ws")}/sync/socket.io`, "websocket");
const far = new WebSocket(target, { localAddress: "127.0.0.5" });
await once(far, "message");
far.send("40");
const [{ handshake, conn }] = await once(sync, "connection");
assert.deepEqual([handshake.address, conn.remoteAddress], Array(2).fill("::ffff:127.0.0.5"));
far.close();

// A gateway of NestJS with a port of its own, for WebSockets only.
const gateway = await listening();
const own = new Server(gateway.http, { tidings, path: "/own", transports: ["websocket"], pingInterval: 25_000 });
own.on("connection", (socket) => socket.emit("own"));
const refusals = [];
own.engine.on("connection_error", ({ code, context }) => refusals.push([code, context]));
await once(own.engine, "linked");
for (const url of [gateway.url, direct]) {
  const refused = [400, '{"code":0,"message":"Transport unknown"}', null];
  assert.deepEqual(await ask(url + first("/own", "polling")), refused);
  const client = connect(url, { path: "/own", transports: ["websocket"], forceNew: true });
  await once(client, "own");
  client.close();
}
assert.deepEqual(refusals, Array(2).fill([0, { transport: "polling" }]));

// One with the same path as the application's HTTP server gets nobody who comes to the node itself, also not those who
// have waited there for the application to start again.
const both = async () => {
  const { http } = await listening();
  const apart = new Server(0, { tidings, path: "/both" });
  const main = new Server(http, { tidings, path: "/both" });
  for (const server of [apart, main]) server.on("connection", (socket) => socket.emit("main", server === main));
  return { apart, main, linked: Promise.all([once(apart.engine, "linked"), once(main.engine, "linked")]) };
};
await Promise.all([sync.close(), own.close()]);
const before = await both();
await before.linked;
const { port } = before.apart.httpServer.address();
const pages = [direct, direct, direct, `http://127.0.0.1:${port}`].map((url) => {
  const client = connect(url, { path: "/both", forceNew: true, reconnectionDelay: 50, reconnectionDelayMax: 50 });
  return { url, client, heard: once(client, "main") };
});
for (const { url, heard } of pages) assert.deepEqual(await heard, [url === direct]);
pages.pop().client.close();
const left = pages.map(({ client }) => once(client, "disconnect"));
await Promise.all([before.apart.close(), before.main.close(), ...left]);
await new Promise((resolve) => setTimeout(resolve, 300));
for (const page of pages) {
  page.client.on("disconnect", () => assert.fail("it was let in late"));
  page.heard = once(page.client, "main");
}
await both();
for (const { heard } of pages) assert.deepEqual(await heard, [true]);

// A worker of NestJS has the same gateways without any port: it sends, and has no clients.
const news = { tidings, application: "news", path: "/news" };
const worker = new Server(undefined, news);
const paper = new Server({ ...news });
let workers = 0;
worker.on("connection", () => (workers += 1));
paper.on("connection", (socket) => socket.emit("hello"));
await Promise.all([once(worker.engine, "linked"), once(paper.engine, "linked")]);
for (let n = 0; n < 4; n += 1) {
  const reader = connect(direct, { path: "/news", forceNew: true });
  await once(reader, "connect");
  assert.equal(workers, 0);
  if (n === 3) setTimeout(() => worker.emit("hot", 1), 100);
  if (n === 3) assert.deepEqual(await once(reader, "hot"), [1]);
}

// Each call of `both` creates two unnamed servers with one path.
assert.equal(warnings.length, 2, warnings.join("\n"));
for (const warning of warnings) assert.match(warning, /application name "\/both"/);
process.exit(0);
