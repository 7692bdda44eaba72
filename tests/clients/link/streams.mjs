// The stream connection, over which the WebSockets of the application's port reach the node:
//   node link/streams.mjs URL
import assert from "node:assert/strict";
import { once } from "node:events";
import { until } from "../lib/check.mjs";
import { dependency, startApplication, WAIT_TIMEOUT_MS } from "./own-port-kit.mjs";

const { WebSocket } = dependency("ws");
const [tidings] = process.argv.slice(2);
const [OPEN, DATA, CREDIT, END, CLOSE] = [1, 2, 3, 4, 5];
const WINDOW = 256 << 10;
const TARGET = "/socket.io/?EIO=4&transport=websocket";
const PART = "x".repeat(500_000);

const { io, http, url } = await startApplication(tidings);
io.on("connection", (socket) => socket.on("echo", (value, reply) => reply(value)));
const accepted = [];
http.on("upgrade", (_request, socket) => accepted.push(socket));

/** Connects a bare WebSocket client through the application's port. */
async function connect() {
  const client = new WebSocket(url.replace("http", "ws") + TARGET).on("error", () => undefined);
  const messages = [];
  client.on("message", (message) => {
    // Engine.IO's ping and pong.
    if (String(message) === "2") client.send("3");
    else messages.push(String(message));
  });
  await once(client, "open");
  client.send("40");
  const [socket] = await once(io, "connection");
  await until("the handshake", () => messages.length === 2, WAIT_TIMEOUT_MS);
  messages.length = 0;
  return { client, socket, messages, proxied: accepted.at(-1) };
}

async function assertEchoes({ client, messages }, values) {
  values.forEach((value, id) => client.send(`42${id}["echo","${value}"]`));
  await until("all echoes", () => messages.length === values.length, WAIT_TIMEOUT_MS);
  assert.ok(messages.splice(0).every((message, id) => message === `43${id}["${values[id]}"]`));
}

// Many windows pass in both directions, in order.
const healthy = await connect();
await assertEchoes(healthy, [PART, "a", PART, "b", PART]);

// A client that does not read costs the application about one window, and delays nobody.
const slow = await connect();
slow.client.pause();
for (let count = 0; count < 24; count += 1) slow.socket.emit("part", count, PART);
await until("backpressure", () => slow.proxied.writableNeedDrain, WAIT_TIMEOUT_MS);
await assertEchoes(healthy, [PART, PART]);
assert.ok(slow.proxied.writableLength <= 2 * WINDOW, `${slow.proxied.writableLength} bytes are buffered`);
slow.client.resume();
await until("all parts", () => slow.messages.length === 24, WAIT_TIMEOUT_MS);
assert.ok(slow.messages.every((message, count) => message === `42["part",${count},"${PART}"]`));

// The node disconnects it if it never reads again.
slow.client.pause();
// docs/limits.md, "Bursts and slow readers". A fast machine reaches `limits.backlog` sooner.
const STALL_TIMEOUT_MS = 25_000;
const EMIT_INTERVAL_MS = 5;
const emitWhileConnected = () => !slow.socket.connected || void slow.socket.emit("part", 0, PART);
await until("the slow client is disconnected", emitWhileConnected, STALL_TIMEOUT_MS + WAIT_TIMEOUT_MS, EMIT_INTERVAL_MS);
await assertEchoes(healthy, ["c"]);
slow.client.terminate();

function encodeFrame(type, id, value = 0) {
  const payload = type === DATA ? Buffer.from(value) : Buffer.alloc(0);
  const header = Buffer.alloc(9, type);
  header.writeUInt32BE(id, 1);
  header.writeUInt32BE(type === DATA ? payload.length : value, 5);
  return Buffer.concat([header, payload]);
}

/** Opens a stream connection, and collects each stream's bytes. */
async function connectStreams(key = process.env.TIDINGS_API_KEY) {
  const headers = { authorization: `Bearer ${key}`, "tidings-streams": "1" };
  const socket = new WebSocket(`${tidings.replace("http", "ws")}/api/v1/link`, { headers });
  const [output, ended] = [{}, new Set()];
  socket.on("message", (bytes) => {
    for (let at = 0; at < bytes.length; ) {
      const [type, id] = [bytes[at], bytes.readUInt32BE(at + 1)];
      const end = at + 9 + (type === DATA ? bytes.readUInt32BE(at + 5) : 0);
      output[id] = (output[id] ?? "") + bytes.toString("latin1", at + 9, end);
      if (type === END) ended.add(id);
      at = end;
    }
  });
  await once(socket, "open");
  return { socket, output, ended, send: (...frames) => socket.send(Buffer.concat(frames)) };
}

await assert.rejects(connectStreams("a wrong key of some length"), /401/);

// The node sends exactly as much as its credit allows.
const raw = await connectStreams();
const head = [
  `GET ${TARGET} HTTP/1.1`,
  "host: localhost",
  "connection: Upgrade",
  "upgrade: websocket",
  "sec-websocket-version: 13",
  `sec-websocket-key: ${Buffer.alloc(16).toString("base64")}`,
  "\r\n",
].join("\r\n");
raw.send(encodeFrame(OPEN, 1), encodeFrame(DATA, 1, head));
await until("the handshake", () => raw.output[1]?.includes('0{"sid"'), WAIT_TIMEOUT_MS);
// The packet `40` in a WebSocket frame with a mask of zeros.
raw.send(encodeFrame(DATA, 1, [0x81, 0x82, 0, 0, 0, 0, 0x34, 0x30]));
const [socket] = await once(io, "connection");
socket.emit("part", PART);
await until("a full window", () => raw.output[1].length >= WINDOW, WAIT_TIMEOUT_MS);
raw.send(encodeFrame(CREDIT, 1, 10), encodeFrame(OPEN, 2), encodeFrame(END, 2), encodeFrame(CLOSE, 3));
await until("the credited bytes and the end of stream 2", () => raw.output[1].length > WINDOW && raw.ended.has(2), WAIT_TIMEOUT_MS);
assert.equal(raw.output[1].length, WINDOW + 10);

// Streams end with their connection.
raw.socket.terminate();
await once(socket, "disconnect");

for (const [frames, reason] of [
  [[encodeFrame(OPEN, 1), encodeFrame(DATA, 1, Buffer.alloc(WINDOW + 1))], "stream 1 has exceeded its credit"],
  [[encodeFrame(OPEN, 1), encodeFrame(OPEN, 1)], "stream 1 is already open"],
  [[encodeFrame(9, 1)], "unknown frame type 9"],
  [[encodeFrame(OPEN, 1).subarray(0, 8)], "a frame is truncated"],
  [[encodeFrame(DATA, 1, "abc").subarray(0, 11)], "a frame is truncated"],
]) {
  const broken = await connectStreams();
  broken.send(...frames);
  assert.deepEqual((await once(broken.socket, "close")).map(String), ["1002", reason]);
}
await assertEchoes(healthy, ["d"]);
process.exit(0);
