// Servers that speak the link protocol without the package's help: who gets which client, who is asked before, and what
// becomes of clients whose server is gone.
//   node link/chosen.mjs PRIVATE PUBLIC      the key comes from TIDINGS_API_KEY
import assert from "node:assert/strict";
import { once } from "node:events";
import { createRequire } from "node:module";
import { io } from "socket.io-client";
import { folder } from "./installed.mjs";

const require = createRequire(`${folder}/package.json`);
const { encode, decode } = require("@msgpack/msgpack");
const { WebSocket } = require("ws");

const [privately, publicly] = process.argv.slice(2);
const headers = { authorization: `Bearer ${process.env.TIDINGS_API_KEY}` };

// A server that lets all clients in and tells them its id; `verdict` says what it answers if it is asked.
const serve = async (id, fields = {}, verdict) => {
  const link = new WebSocket(`${privately.replace("http", "ws")}/api/v1/link`, { headers });
  const say = (word, it = {}) => link.send(encode([{ [word]: it }]));
  const opened = [];
  link.on("message", (bytes) => {
    for (const { hello, arrive, open, connect } of decode(bytes)) {
      if (hello) assert.equal(hello.protocol, 5);
      if (arrive) say("verdict", { q: arrive.q, ...verdict(arrive) });
      if (open) opened.push(Object.fromEntries(open.headers));
      if (connect) say("packet", { c: connect.c, p: [`0${JSON.stringify({ sid: connect.sid })}`] });
      if (connect) say("packet", { c: connect.c, p: [`2${JSON.stringify(["server", id])}`] });
    }
  });
  await once(link, "message");
  say("ready", { protocol: 5, id, ...fields });
  if (verdict) say("judge");
  say("sync", { q: 1 });
  await new Promise((done) => link.on("message", (bytes) => decode(bytes).some(({ synced }) => synced) && done()));
  return { opened, say, link };
};

const clients = [];
const client = (options = {}) => {
  const socket = io(publicly, { forceNew: true, reconnectionDelay: 100, ...options });
  clients.push(socket);
  return socket;
};
const reached = async (options) => (await once(client(options), "server"))[0];
const soon = (ms) => new Promise((done) => setTimeout(done, ms));

const game = await serve("game", { path: "/game/io/", survive: false });
const support = await serve("support", { path: "/support/io", application: "support" });
const worker = await serve("worker", { takes: false });

// By the path, or by whoever passes clients on.
assert.equal(await reached({ path: "/support/io" }), "support");
assert.equal(await reached({ path: "/game/io" }), "game");
assert.equal(await reached({}), "game");
const named = { "tidings-server": "support", "tidings-application": "support" };
assert.equal(await reached({ extraHeaders: named }), "support");
const gone = { ...named, "tidings-server": "gone" };
assert.equal(await reached({ extraHeaders: gone }), "support");

// A server that is asked before: its answer is the client's, and it knows the client again.
const judge = ({ url }) => {
  const isIn = url.includes("pass=yes");
  const answer = isIn ? { token: "t-1" } : { status: 401, body: Buffer.from("log in") };
  return { ...answer, headers: [["x-judged", "yes"]] };
};
const strict = await serve("strict", { path: "/strict" }, judge);
const refused = await fetch(`${publicly}/strict/?EIO=4&transport=polling`);
assert.deepEqual([refused.status, refused.headers.get("x-judged"), await refused.text()], [401, "yes", "log in"]);
const [error] = await once(client({ path: "/strict" }), "connect_error");
assert.equal(error.description, 401);
for (const transport of ["polling", "websocket"]) {
  assert.equal(await reached({ path: "/strict", query: { pass: "yes" }, transports: [transport] }), "strict");
  assert.equal(strict.opened.at(-1)["tidings-request"], "t-1");
}

// Without `survive` a client hears what it hears from Socket.IO; with it, nothing.
const [faithful, fickle] = [client({ path: "/support/io" }), client({ path: "/game/io" })];
await Promise.all([once(faithful, "server"), once(fickle, "server")]);
faithful.on("disconnect", () => assert.fail("it was to stay"));
const heirs = [
  await serve("support 2", { path: "/support/io", application: "support" }),
  await serve("game 2", { path: "/game/io" }),
];
const dropped = once(fickle, "disconnect");
const changes = [once(fickle, "server"), once(faithful, "server")];
game.say("bye");
support.say("bye");
assert.equal((await dropped)[0], "transport close");
assert.deepEqual((await Promise.all(changes)).flat(), ["game 2", "support 2"]);
assert.equal(worker.opened.length, 0);

// It takes clients once it says so.
for (const { link } of heirs) link.terminate();
strict.link.terminate();
const waiting = reached({ path: "/socket.io" });
await soon(300);
worker.say("take");
assert.equal(await waiting, "worker");

faithful.off("disconnect");
for (const socket of clients) socket.close();
worker.link.terminate();
process.exit();
