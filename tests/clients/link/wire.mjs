// What the package reads and writes by itself, held against the libraries `ws` and `@msgpack/msgpack`.
//   node link/wire.mjs [SEED]
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { folder } from "./installed.mjs";

const require = createRequire(`${folder}/package.json`);
const { encode, decode } = require("@msgpack/msgpack");
const { Receiver, Sender, WebSocketServer } = require("ws");
const own = (name) => require(require.resolve("@tidings/socket.io/package.json").replace("package.json", `dist/${name}.js`));
const { BINARY, Messages, framed } = own("frames");
const { WebSocket } = own("websocket");
const { read, write } = own("wire");

let seed = Number(process.argv[2] ?? 1);
const below = (limit) => Math.floor(((seed = (seed * 48271) % 2147483647) / 2147483647) * limit);
const oneOf = (...all) => all[below(all.length)];
const some = (most, make) => Array.from({ length: 1 + below(most) }, make);
const noise = (length) => Buffer.from(Array.from({ length }, () => below(256)));

// At the edges of the forms that lengths and numbers have.
const length = () => oneOf(0, 1, 31, 32, 125, 126, 127, 255, 256, 1024, 1025, below(80), below(80), oneOf(65535, 65536, 9));
const text = () => oneOf("a", "a", "ä", "€", "😀").repeat(length());
const client = () => oneOf(0, 127, 128, 255, 256, 65535, 65536, 2 ** 31, 2 ** 32 - 1, 2 ** 32, 2 ** 53 - 1, below(1e9));
const parts = () => (below(10) > 0 ? [text()] : [text(), noise(3)]);

// Words that are written come out of the libraries as they were.
const receiver = new Receiver({ isServer: true });
for (let round = 0; round < 500; round += 1) {
  const packet = () => ({ packet: { c: client(), p: parts(), volatile: oneOf(true, false) } });
  const words = some(4, () => oneOf(packet, packet, packet, () => ({ done: { n: below(2 ** 31) } }), () => ({ bye: {} }))());
  const heard = once(receiver, "message");
  receiver.write(write(words));
  const [bytes, isBinary] = await heard;
  assert.ok(isBinary);
  assert.deepEqual(decode(bytes), words);
}

// Whatever is read is what the library reads: whole, cut short, or with a byte changed. A node's list has 32 bits
// for its length.
const outcome = (reader, bytes) => {
  try {
    return reader(bytes);
  } catch {
    return "refused";
  }
};
for (let round = 0; round < 2000; round += 1) {
  const packet = () => ({ packet: { c: client(), p: parts() } });
  const words = some(3, () => (below(10) > 0 ? packet() : { packet: { ...packet().packet, more: 1 } }));
  const whole = Buffer.concat([Buffer.from([0xdd, 0, 0, 0, words.length]), ...words.map((word) => encode(word))]);
  assert.deepEqual(read(whole), words);
  assert.equal(outcome(read, whole.subarray(0, below(whole.length))), "refused");
  // What is no UTF-8 is no node's, and each makes something else of it.
  const changed = Buffer.from(whole);
  changed[4 + below(Math.min(22, whole.length - 4))] = oneOf(below(128), below(256));
  const shape = (reader) => JSON.stringify(outcome(reader, changed), (name, it) => (name === "0" && typeof it === "string" ? "" : it));
  assert.equal(shape(read), shape(decode));
}

// Messages are found however they are cut into frames and chunks, with pings in between.
const ofServer = (payload, opcode, fin = true) => Buffer.concat(Sender.frame(payload, { fin, opcode, mask: false }));
const found = (bytes, size) => {
  const [messages, all] = [new Messages(), []];
  for (let at = 0, end; at < bytes.length; at = end) {
    end = at + size();
    messages.push(bytes.subarray(at, end));
    for (let message; (message = messages.next()); ) all.push(message);
  }
  return all;
};
for (let round = 0; round < 500; round += 1) {
  const [frames, expected] = [[], []];
  for (const pieces of some(4, () => some(3, () => Buffer.alloc(length(), noise(5))))) {
    pieces.forEach((piece, nth) => {
      if (below(4) === 0) {
        expected.push({ kind: 9, payload: noise(oneOf(0, 125)) });
        frames.push(ofServer(expected.at(-1).payload, 9));
      }
      frames.push(ofServer(piece, nth === 0 ? 2 : 0, nth === pieces.length - 1));
    });
    expected.push({ kind: 2, payload: Buffer.concat(pieces) });
  }
  const bytes = Buffer.concat(frames);
  const most = oneOf(2, 20, 2000, 1e6) + Math.floor(bytes.length / 1000);
  assert.deepEqual(found(bytes, () => 1 + below(most)), expected);
  try {
    found(noise(20), () => 1 + below(20));
  } catch (error) {
    assert.match(error.message, /^a (frame|message) /);
  }
}

// What RFC 6455 forbids (5.1, 5.2, 5.4, 5.5), and what is too long, before it has come.
for (const hex of ["828100000000", "c200", "8300", "8b00", "8000", "02008200", "0900", `897e007e${"00".repeat(126)}`, "827f0000000100000000"]) {
  assert.throws(() => found(Buffer.from(hex, "hex"), () => 1), RangeError, hex);
}

// A connection, and how it ends.
const servers = new WebSocketServer({ noServer: true });
let upgrade;
const listener = createServer().on("upgrade", (...request) => upgrade(...request));
await once(listener.listen(0, "127.0.0.1"), "listening");
const connect = () => {
  const [events, told] = [new EventEmitter(), []];
  const socket = new WebSocket(new URL(`http://127.0.0.1:${listener.address().port}/`), { headers: {} }, {
    stream: () => undefined,
    refused: ({ statusCode }) => events.emit("end", [...told, statusCode]),
    failed: ({ message }) => told.push(message),
    pinged: () => told.push("ping"),
    message: (bytes) => (told.push(String(bytes)), socket.send(framed(BINARY, bytes))),
    closed: (code, reason) => events.emit("end", [...told, code, reason]),
  });
  return { socket, told: once(events, "end").then(([all]) => all) };
};
const served = async () => {
  const server = new Promise((resolve) => (upgrade = (...request) => servers.handleUpgrade(...request, resolve)));
  const { socket, told } = connect();
  const other = await server;
  other.send(Buffer.from("hi"));
  assert.equal(String((await once(other, "message"))[0]), "hi");
  return { socket, told, other };
};
{
  const { told, other } = await served();
  other.ping("there?");
  assert.equal(String((await once(other, "pong"))[0]), "there?");
  other.close(1013, "später");
  assert.equal((await once(other, "close"))[0], 1013);
  assert.deepEqual(await told, ["hi", "ping", 1013, "später"]);
}
{
  const { socket, told, other } = await served();
  const heard = [];
  other.on("message", (bytes) => heard.push(bytes.length));
  socket.send(framed(BINARY, Buffer.alloc(20e6)));
  socket.close();
  socket.send(framed(BINARY, Buffer.alloc(1)));
  assert.equal((await once(other, "close"))[0], 1005);
  assert.deepEqual([heard, await told], [[20e6], ["hi", 1005, ""]]);
}
{
  const { told, other } = await served();
  other.terminate();
  assert.deepEqual(await told, ["hi", 1006, ""]);
}
const answering = (proof, hex) => {
  upgrade = ({ headers }, stream) => {
    proof ??= createHash("sha1").update(`${headers["sec-websocket-key"]}258EAFA5-E914-47DA-95CA-C5AB0DC85B11`).digest("base64");
    const head = `HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: WebSocket\r\nSec-WebSocket-Accept: ${proof}\r\n\r\n`;
    stream.on("error", () => undefined).resume().end(Buffer.concat([Buffer.from(head), Buffer.from(hex, "hex")]));
  };
  return connect().told;
};
assert.deepEqual(await answering(undefined, "820161" + "880203e8" + "820162"), ["a", 1000, ""]);
assert.deepEqual(await answering(undefined, "820161" + "8300" + "820162"), ["a", "a frame may not begin with 0x83 here", 1006, ""]);
assert.deepEqual(await answering("wrong", "820161"), ["the response is not a WebSocket handshake", 1006, ""]);
upgrade = (_, stream) => stream.on("error", () => undefined).end("HTTP/1.1 401 Unauthorized\r\nContent-Length: 9\r\n\r\ncut");
assert.deepEqual(await connect().told, [401]);
{
  const asked = new Promise((resolve) => (upgrade = (_, stream) => resolve(stream.on("error", () => undefined))));
  const { socket, told } = connect();
  const stream = await asked;
  socket.terminate();
  assert.deepEqual(await told, ["the node did not respond", 1006, ""]);
  stream.destroy();
}
listener.close();
