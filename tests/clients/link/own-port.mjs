// Who clients are that come by the application's own port:
//   node link/own-port.mjs URL            of a node that trusts 127.0.0.1 and ::1
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, request } from "node:http";
import { createRequire } from "node:module";
import { folder, installed } from "./installed.mjs";

const { WebSocket } = createRequire(`${folder}/package.json`)("ws");
const { Server } = await installed();
const [tidings] = process.argv.slice(2);
const PATH = "/socket.io/?EIO=4&transport=polling";
const STRANGER = "127.0.0.5";
const NGINX = "127.0.0.1";

const app = async (options) => {
  const server = createServer().listen(0, "0.0.0.0");
  await once(server, "listening");
  const io = new Server(server, { tidings, ...options });
  await once(io.engine, "linked");
  return { io, port: server.address().port };
};

const ask = async ({ port }, localAddress, headers, path = PATH, body) => {
  const asked = request({ host: "127.0.0.1", port, path, headers, localAddress, method: body ? "POST" : "GET" });
  asked.end(body);
  const [answer] = await once(asked, "response");
  const parts = await answer.toArray();
  return { status: answer.statusCode, text: Buffer.concat(parts).toString() };
};

// What the application sees of a client that comes so.
const handshake = async (app, from, headers) => {
  const opened = await ask(app, from, headers);
  assert.equal(opened.status, 200, opened.text);
  const { sid } = JSON.parse(opened.text.slice(1));
  const connection = once(app.io, "connection");
  await ask(app, from, headers, `${PATH}&sid=${sid}`, "40");
  const [socket] = await connection;
  socket.disconnect(true);
  return socket.handshake;
};

const plain = await app();

// Nobody chooses an address, by whichever header; the application still sees what was sent.
for (const [name, value] of [
  ["forwarded", "for=198.51.100.1;proto=https"],
  ["x-real-ip", "198.51.100.1"],
  ["x-forwarded-for", "198.51.100.1"],
  ["x-forwarded-for", "198.51.100.1, 127.0.0.1"],
  ["x-forwarded-proto", "https"],
  ["tidings-x-forwarded-for", "198.51.100.1"],
  ["connection", "x-forwarded-for, x-forwarded-proto"],
]) {
  const seen = await handshake(plain, STRANGER, { [name]: value });
  assert.equal(seen.address, STRANGER, name);
  assert.equal(seen.secure, false, name);
  assert.equal(seen.headers[name], value);
}
const websocket = new WebSocket(`ws://127.0.0.1:${plain.port}/socket.io/?EIO=4&transport=websocket`, {
  localAddress: STRANGER,
  headers: { "x-forwarded-for": "198.51.100.1", forwarded: "for=198.51.100.1" },
});
await once(websocket, "message");
const connection = once(plain.io, "connection");
websocket.send("40");
assert.equal((await connection)[0].handshake.address, STRANGER);
websocket.close();

// A proxy that the node trusts speaks for its clients.
const page = { host: "live.example.com", origin: "https://live.example.com" };
const proxied = { ...page, "x-forwarded-for": "203.0.113.7", "x-forwarded-proto": "https" };
const client = await handshake(plain, NGINX, proxied);
assert.deepEqual([client.address, client.secure], ["203.0.113.7", true]);
assert.equal(client.headers["x-forwarded-for"], "203.0.113.7");
assert.equal(client.headers.origin, page.origin);

// Another one does not, but pages that it serves by https are still the application's own.
const unknown = await handshake(plain, STRANGER, proxied);
assert.deepEqual([unknown.address, unknown.secure], [STRANGER, false]);
assert.equal(unknown.headers.origin, page.origin);

// The application may name it.
await plain.io.close();
const named = await app({ trustProxy: `${STRANGER}/32, 10.0.0.0/8` });
assert.equal((await handshake(named, STRANGER, proxied)).address, "203.0.113.7");
assert.equal((await handshake(named, "127.0.0.6", proxied)).address, "127.0.0.6");
process.exit(0);
