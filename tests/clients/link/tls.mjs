// The application's own port before a node that speaks TLS:
//   node link/tls.mjs URL CA CHAIN KEY            the authority that the node is known by; a server that it has signed
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import plain, { createServer as http } from "node:http";
import secure, { createServer as https } from "node:https";
import { createRequire } from "node:module";
import { folder, installed } from "./installed.mjs";

const require = createRequire(`${folder}/package.json`);
const { encode } = require("@msgpack/msgpack");
const { WebSocket, WebSocketServer } = require("ws");
const { Server } = await installed();
const [url, file, chain, key] = process.argv.slice(2);
const ca = readFileSync(file);

// The application's other requests go by a proxy, whose agent cannot be made without its address.
for (const module of [plain, secure]) {
  class OfProxy extends module.Agent {
    constructor(proxy) {
      super({ host: proxy.hostname });
    }
  }
  module.globalAgent = new OfProxy(new URL("http://proxy.invalid"));
}

const open = async (options) => {
  const server = http().listen(0, "127.0.0.1");
  await once(server, "listening");
  const io = new Server(server, options);
  const errors = [];
  io.engine.on("link_error", (error) => errors.push(error.message));
  await once(io.engine, "linked");
  const target = `http://127.0.0.1:${server.address().port}/socket.io/?EIO=4&transport=`;
  const answer = await fetch(`${target}polling`, { headers: { cookie: "connect.sid=secret" } });
  return { status: answer.status, errors, target };
};

// Streams bypass the public listener, so its certificate need not be known.
const known = await open({ tidings: url, ca });
assert.deepEqual([known.status, known.errors], [200, []]);
const websocket = new WebSocket(`${known.target}websocket`);
assert.match(String((await once(websocket, "message"))[0]), /^0\{"sid"/);
const unknown = await open({ tidings: url });
assert.deepEqual([unknown.status, unknown.errors], [200, []]);

// Somebody else at the port of a node without streams, with a certificate for another name.
let seen = 0;
const other = https({ cert: readFileSync(chain), key: readFileSync(key) }, (request, response) => {
  seen += 1;
  response.end();
}).listen(0, "127.0.0.1");
await once(other, "listening");
for (const [name, status] of [["live.example.com", 502], [undefined, 200], ["localhost", 200]]) {
  const node = http().listen(0, "127.0.0.1");
  await once(node, "listening");
  const place = { port: other.address().port, path: "/socket.io/", secure: true, name };
  new WebSocketServer({ server: node }).on("connection", (link) => {
    link.send(encode([{ hello: { protocol: 1, node: "n", version: "0", public: place } }]));
  });
  const tidings = `http://127.0.0.1:${node.address().port}`;
  const before = seen;
  assert.equal((await open({ tidings, key: "any", ca })).status, status, name);
  const withoutCa = await open({ tidings, key: "any" });
  assert.equal(withoutCa.status, 502);
  assert.match(withoutCa.errors.join(), /option ca/);
  assert.equal(seen - before, status === 200 ? 1 : 0);
}
process.exit(0);
