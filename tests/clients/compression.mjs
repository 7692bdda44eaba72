// Checks compression on the wire, against a node with `engine.per_message_deflate` and the channels `news` (live) and
// `ledger` (recoverable).
//
//   node compression.mjs URL [PEER_URL]
//
// Connections are opened at URL. Polls and upgrades go to PEER_URL, another node of its cluster, if it is given.
import assert from "node:assert/strict";
import { gunzipSync, inflateSync } from "node:zlib";
import { io } from "socket.io-client";
import { api, emit } from "./lib/api.mjs";
import { check, once, runChecks } from "./lib/check.mjs";
import { FIN, OPCODE, RSV1, RawWebSocket, deflateMessage, pollingRequest } from "./lib/raw-websocket.mjs";

const [url, peerUrl = url] = process.argv.slice(2);

const OFFER = { "sec-websocket-extensions": "permessage-deflate; client_max_window_bits" };
const ACCEPTED = "permessage-deflate; server_no_context_takeover; client_no_context_takeover";
const COMPRESSED_TEXT = FIN | RSV1 | OPCODE.text;
const PAYLOAD_LIMIT = 1_000_000;

const rows = (count) => Array.from({ length: count }, (_, id) => ({ id, name: `sensör ${id}`, status: "up" }));
const eventPacket = (...args) => `42${JSON.stringify(args)}`;

let lastTopic = 0;
const newTopic = () => `t${(lastTopic += 1)}`;

/** Returns a packet of `length` bytes that the node acknowledges with `id`. */
function paddedRequest(id, length) {
  const packet = (padding) => `42${id}["unsubscribe:news",{"topic":"a","padding":"${padding}"}]`;
  return packet("x".repeat(length - packet("").length));
}

async function subscribe(client, channel, topic) {
  client.sendText(`421["subscribe:${channel}",{"topic":"${topic}"}]`);
  assert.match((await client.nextFrame()).text, /^431\[\{"ok":true/);
}

/** Connects over a WebSocket. The client's `reply` is the data of the CONNECT reply. */
async function connect(cleanup, headers = OFFER, auth = {}) {
  const client = await RawWebSocket.open(url, { headers });
  cleanup(() => client.destroy());
  assert.match((await client.nextFrame()).text, /^0\{/);
  client.sendText(`40${JSON.stringify({ userId: newTopic(), ...auth })}`);
  client.reply = JSON.parse((await client.nextFrame()).text.slice(2));
  return client;
}

/** Connects by polling and subscribes to a new room. */
async function connectByPolling() {
  const { sid } = JSON.parse((await pollingRequest(url)).body.subarray(1));
  const poll = (headers) => pollingRequest(peerUrl, sid, { headers });
  const topic = newTopic();
  for (const body of ["40", `421["subscribe:news",{"topic":"${topic}"}]`]) {
    await pollingRequest(peerUrl, sid, { body });
    await poll();
  }
  return { sid, poll, room: `news:${topic}` };
}

async function expectEvent(client, packet, isCompressed) {
  const frame = await client.nextFrame();
  assert.equal(frame.text, packet);
  assert.equal(frame.isCompressed, isCompressed);
  if (isCompressed) assert.ok(frame.wireLength < frame.data.length / 3, `${frame.wireLength} bytes`);
}

async function expectClose(client, code) {
  const frame = await client.nextFrame();
  assert.deepEqual([frame.opcode, frame.data.readUInt16BE()], [OPCODE.close, code]);
}

check("a poll is compressed with the coding that the client prefers", async () => {
  const { poll, room } = await connectByPolling();
  const decoders = { gzip: gunzipSync, deflate: inflateSync };
  for (const [accepted, coding] of [
    ["gzip, deflate, br", "gzip"],
    ["gzip;q=0, deflate", "deflate"],
    ["gzip;q=0", undefined],
    [undefined, undefined],
  ]) {
    await emit({ room, event: "rows", data: rows(50) });
    const { headers, body } = await poll(accepted && { "accept-encoding": accepted });
    assert.equal(headers["content-encoding"], coding);
    assert.equal(String(decoders[coding]?.(body) ?? body), eventPacket("rows", rows(50)));
  }
});

// The default of Engine.IO's `httpCompression.threshold`.
check("polls are compressed from 1,024 bytes", async () => {
  const { poll, room } = await connectByPolling();
  for (const length of [1023, 1024]) {
    await emit({ room, event: "e", data: ["x".repeat(length - eventPacket("e", [""]).length)] });
    const { headers } = await poll({ "accept-encoding": "gzip" });
    assert.equal(headers["content-encoding"], length === 1024 ? "gzip" : undefined);
  }
});

check("a poll of several megabytes is compressed", async () => {
  const { poll, room } = await connectByPolling();
  const data = { text: JSON.stringify(rows(50)).repeat(1000) };
  await emit({ room, event: "rows", data });
  const { body } = await poll({ "accept-encoding": "gzip" });
  assert.ok(body.length < 200_000, `${body.length} bytes`);
  assert.ok(String(gunzipSync(body)) === eventPacket("rows", data));
});

// A request with a Content-Length is not taken by the fast path for handshakes.
for (const [path, headers] of [
  ["the fast path", OFFER],
  ["hyper", { ...OFFER, "content-length": "0" }],
]) {
  check(`plain and compressing clients share a room, through ${path}`, async (cleanup) => {
    const [compressing, plain, topic] = [await connect(cleanup, headers), await connect(cleanup, {}), newTopic()];
    assert.deepEqual([compressing.extensions, plain.extensions], [ACCEPTED, undefined]);
    for (const client of [compressing, plain]) await subscribe(client, "news", topic);
    const sizes = [50, 1, 50, 60, 2, 50];
    const emits = sizes.map((size) => ({ room: `news:${topic}`, event: "rows", data: rows(size) }));
    await emit(emits[0]);
    // The shard coalesces the emits of a batch.
    await api("POST", "/api/v1/emit/batch", emits.slice(1));
    for (const size of sizes) {
      await expectEvent(compressing, eventPacket("rows", rows(size)), size >= 50);
      await expectEvent(plain, eventPacket("rows", rows(size)), false);
    }
  });

  check(`an upgraded connection is compressed in both directions, through ${path}`, async (cleanup) => {
    const { sid, room } = await connectByPolling();
    const client = await RawWebSocket.open(peerUrl, { sid, headers });
    cleanup(() => client.destroy());
    assert.equal(client.extensions, ACCEPTED);
    // Chromium compresses everything that it sends.
    client.send([COMPRESSED_TEXT, deflateMessage("2probe")]);
    assert.equal((await client.nextFrame()).text, "3probe");
    client.send([COMPRESSED_TEXT, deflateMessage("5")], [COMPRESSED_TEXT, deflateMessage(paddedRequest(2, 100))]);
    assert.match((await client.nextFrame()).text, /^432\[/);
    await emit({ room, event: "rows", data: rows(50) });
    await expectEvent(client, eventPacket("rows", rows(50)), true);
  });
}

check("an upgrade without an offer stays plain", async (cleanup) => {
  const { sid, room } = await connectByPolling();
  const client = await RawWebSocket.open(peerUrl, { sid });
  cleanup(() => client.destroy());
  assert.equal(client.extensions, undefined);
  client.sendText("2probe");
  assert.equal((await client.nextFrame()).text, "3probe");
  client.sendText("5");
  await subscribe(client, "news", newTopic());
  await emit({ room, event: "rows", data: rows(50) });
  await expectEvent(client, eventPacket("rows", rows(50)), false);
});

check("recoverable events carry each client's own offset, also when replayed", async (cleanup) => {
  const topics = Array.from({ length: 6 }, newTopic);
  const userId = newTopic();
  const [one, many] = [await connect(cleanup), await connect(cleanup, OFFER, { userId })];
  await subscribe(one, "ledger", topics[0]);
  for (const topic of topics) await subscribe(many, "ledger", topic);
  const send = () => emit({ room: `ledger:${topics[0]}`, event: "rows", data: rows(50) });
  const receiveOffset = async (client) => {
    const frame = await client.nextFrame();
    const [name, data, offset] = JSON.parse(frame.text.slice(2));
    assert.deepEqual([frame.isCompressed, name, data], [true, "rows", rows(50)]);
    return offset;
  };
  await send();
  const offset = await receiveOffset(many);
  assert.notEqual(await receiveOffset(one), offset);
  many.destroy();
  await send();
  const recovered = await connect(cleanup, OFFER, { userId, pid: many.reply.pid, offset });
  assert.equal(recovered.reply.pid, many.reply.pid);
  assert.notEqual(await receiveOffset(recovered), offset);
});

check("a compressed message may be fragmented around a ping", async (cleanup) => {
  const client = await connect(cleanup);
  const payload = deflateMessage(paddedRequest(7, 5000));
  client.send(
    [RSV1 | OPCODE.text, payload.subarray(0, 9)],
    [FIN | OPCODE.ping, "hello"],
    [FIN | OPCODE.continuation, payload.subarray(9)],
  );
  const pong = await client.nextFrame();
  assert.deepEqual([pong.opcode, pong.isCompressed, pong.text], [OPCODE.pong, false, "hello"]);
  assert.match((await client.nextFrame()).text, /^437\[\{"ok":true/);
});

check("messages that inflate to the payload limit are all handled, in order", async (cleanup) => {
  const client = await connect(cleanup);
  const ids = [1, 2, 3, 4];
  client.send(...ids.map((id) => [COMPRESSED_TEXT, deflateMessage(paddedRequest(id, PAYLOAD_LIMIT))]));
  for (const id of ids) assert.ok((await client.nextFrame()).text.startsWith(`43${id}[{"ok":true`));
  await subscribe(client, "news", newTopic());
});

for (const [name, headers, frame, code] of [
  ["one byte over the limit", OFFER, [COMPRESSED_TEXT, deflateMessage(paddedRequest(1, PAYLOAD_LIMIT + 1))], 1009],
  ["a decompression bomb", OFFER, [FIN | RSV1 | OPCODE.binary, deflateMessage(Buffer.alloc(30_000_000))], 1009],
  ["text that is not UTF-8 once inflated", OFFER, [COMPRESSED_TEXT, deflateMessage(Buffer.from([0x34, 0xff]))], 1007],
  ["damaged compressed data", OFFER, [COMPRESSED_TEXT, [0xff, 0xff]], 1007],
  ["a compressed ping", OFFER, [FIN | RSV1 | OPCODE.ping, deflateMessage("")], 1002],
  ["compression that was not negotiated", {}, [COMPRESSED_TEXT, deflateMessage("3")], 1002],
]) {
  check(`${name} closes the connection with ${code}`, async (cleanup) => {
    const client = await connect(cleanup, headers);
    client.send(frame);
    await expectClose(client, code);
  });
}

check("socket.io-client sends and receives compressed events", async (cleanup) => {
  const socket = io(url, { transports: ["websocket"], forceNew: true, reconnection: false });
  cleanup(() => socket.disconnect());
  const topic = newTopic();
  const reply = await socket.emitWithAck("subscribe:news", { topic, padding: rows(100) });
  assert.equal(reply.ok, true);
  assert.equal(socket.io.engine.transport.ws.extensions, "permessage-deflate");
  const received = once(socket, "rows");
  await emit({ room: `news:${topic}`, event: "rows", data: rows(5000) });
  assert.deepEqual((await received)[0], rows(5000));
});

await runChecks();
