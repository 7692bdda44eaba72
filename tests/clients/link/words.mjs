// The package beside a node that says exactly this, also what only a newer one would say.
//   node link/words.mjs
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { folder, installed } from "./installed.mjs";

const require = createRequire(`${folder}/package.json`);
const { encode, decode } = require("@msgpack/msgpack");
const { WebSocketServer } = require("ws");
const { Server } = await installed();

// A proxy before the node has nobody behind it at first.
let refusals = 1;
const nodes = new WebSocketServer({ noServer: true });
const listener = createServer().listen(0, "127.0.0.1");
listener.on("upgrade", (request, socket, head) => {
  if (refusals-- > 0) return socket.end("HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n");
  nodes.handleUpgrade(request, socket, head, (link) => nodes.emit("connection", link));
});
await once(listener, "listening");

const log = [];
const io = new Server({ tidings: `http://127.0.0.1:${listener.address().port}`, key: "any" });
io.engine.on("link_error", (error) => log.push(error.message.replace(/^\S+/, "it")));
// As `express-session` looks into its store, and as others refuse.
io.engine.use((request, response, next) => {
  if (request.headers.stranger) response.writeHead(401).end();
  else setTimeout(next, 20);
});
io.on("connection", (socket) => {
  log.push(`connection ${socket.recovered}`);
  socket.on("echo", (text, answer) => (log.push(text), answer?.(text)));
  socket.on("disconnect", (reason) => log.push(reason));
});
const logged = async (...lines) => {
  while (log.length < lines.length) await new Promise((resolve) => setTimeout(resolve, 5));
  assert.deepEqual(log.splice(0), lines);
};

const [oldNode] = await once(nodes, "connection");
await logged("it answered 503");

// A node that is too old is reported, gets no `ready`, and is tried again.
oldNode.on("message", () => assert.fail("the package has sent a message to a node of 0.4.0"));
oldNode.send(encode([{ hello: { protocol: 5, node: "n", version: "0.4.0" } }]));
const [[node], [error]] = await Promise.all([once(nodes, "connection"), once(io.engine, "link_error"), once(oldNode, "close")]);
assert.match(error.message, /runs Tidings 0\.4\.0, but this package needs 0\.5 or later\. Upgrade the node$/);
assert.equal(log.splice(0).length, 1);
const heard = [];
node.on("message", (bytes) => heard.push(...decode(bytes)));
const hears = async (name) => {
  for (;;) {
    const nth = heard.findIndex((word) => name in word);
    if (nth >= 0) return heard.splice(nth, 1)[0][name];
    await new Promise((resolve) => setTimeout(resolve, 5));
  }
};
const say = (...words) => node.send(encode(words));
const open = (c, headers = []) => ({
  open: { c, url: "/socket.io/?EIO=4", headers, address: "127.0.0.1", secure: false, transport: "websocket", more: 1 },
});
const connect = (c, fields) => ({
  connect: { c, nsp: "/", sid: `s${c}`, user: null, auth: null, rooms: [], recovered: false, resumed: false, data: null, more: 1, ...fields },
});
const packet = (c, text) => ({ packet: { c, p: [text], more: 1 } });
const leaves = (c, reason = "transport close") => [
  { gone: { c, nsp: "/", reason } },
  { close: { c, reason: "transport close" } },
];

// It speaks what it knows, and passes over the rest.
const place = { port: 1, path: "/socket.io", secure: false, trusted_proxies: [], client_ip_header: "auto", more: 1 };
say({ hello: { protocol: 7, node: "n", version: "9.0.0", authenticates: false, limits: {}, recoverable: [], public: place, more: [1] } });
const { id, name, ...ready } = await hears("ready");
assert.deepEqual(ready, { protocol: 5, roster: true, application: "", path: "/socket.io", survive: false, takes: true, delivers: false, timeout: 45_000, options: {} });
say({ dance: { c: 1 } }, open(1), connect(1));
assert.equal((await hears("packet")).p[0], '0{"sid":"s1"}');
say(packet(1, '25["echo","hi"]'));
assert.equal((await hears("packet")).p[0], '35["hi"]');
await logged("connection false", "hi");

// The last words of a client are heard before it is gone, also if another server should have heard them.
say(packet(1, '2["echo","bye"]'), ...leaves(1));
await logged("bye", "transport close");
say(open(2), connect(2, { resumed: true }), packet(2, '2["echo","late"]'), ...leaves(2));
await logged("connection true", "late", "transport close");

// It left a namespace and came again while there was no server.
say(open(3), connect(3, { resumed: true }), packet(3, '2["echo","a"]'), leaves(3, "client namespace disconnect")[0], connect(3, { sid: "t3" }));
await logged("connection true", "a", "client namespace disconnect", "connection false");
say(packet(3, '2["echo","b"]'));
await logged("b");

// Whoever answers a client in the place of a server does not want it.
say(open(4, [["stranger", "1"]]), connect(4));
assert.equal((await hears("close")).c, 4);

// A server that has left takes nobody.
const closed = io.close();
say(open(5), connect(5));
await closed;
await logged("server shutting down");
await hears("bye");
say(open(6), connect(6));
await new Promise((resolve) => setTimeout(resolve, 100));
await logged();
listener.close();
