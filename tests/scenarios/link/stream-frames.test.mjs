// Property tests for the package's codec of the stream connection (docs/link.md):
//   tests/run tests/scenarios/link/stream-frames.test.mjs [-- SEED]
import assert from "node:assert/strict";
import { dependency } from "../../clients/link/own-port-kit.mjs";

const path = dependency.resolve("@tidings/socket.io/package.json").replace("package.json", "dist/multiplexer.js");
const { Multiplexer, DATA, CREDIT, END } = dependency(path);

let seed = Number(process.argv[2] ?? 1);
const below = (limit) => Math.floor(((seed = (seed * 48271) % 2147483647) / 2147483647) * limit);
const randomBytes = (length) => Buffer.from(Array.from({ length }, () => below(below(2) ? 5 : 256)));
const STREAM_COUNT = 3;

/** Feeds one WebSocket message to a multiplexer. Returns what its streams got, and whether it gave up the connection. */
function receive(message) {
  const result = { frames: [], isTerminated: false };
  let node;
  const socket = { ref() {}, terminate: () => void (result.isTerminated = true) };
  const multiplexer = new Multiplexer((listener) => ((node = listener), socket), assert.ifError);
  for (let count = 0; count < STREAM_COUNT; count += 1) {
    const id = multiplexer.open({
      received: (payload) => result.frames.push({ type: DATA, id, payload: Buffer.from(payload) }),
      credited: (credit) => result.frames.push({ type: CREDIT, id, credit }),
      ended: () => result.frames.push({ type: END, id }),
    });
  }
  node.message(message);
  return result;
}

function randomFrame() {
  // One id in four belongs to no stream.
  const id = 1 + below(STREAM_COUNT + 1);
  return [{ type: DATA, id, payload: randomBytes(below(30)) }, { type: CREDIT, id, credit: below(2 ** 32) }, { type: END, id }][below(3)];
}

function encode({ type, id, credit = 0, payload = Buffer.alloc(0) }) {
  const header = Buffer.alloc(9, type);
  header.writeUInt32BE(id, 1);
  header.writeUInt32BE(credit + payload.length, 5);
  return Buffer.concat([header, payload]);
}

const ofOpenStreams = (frames) => frames.filter(({ id }) => id <= STREAM_COUNT);

for (let round = 0; round < 2000; round += 1) {
  const context = `seed ${seed}`;
  const frames = Array.from({ length: 1 + below(6) }, randomFrame);
  const message = Buffer.concat(frames.map(encode));
  assert.deepEqual(receive(message), { frames: ofOpenStreams(frames), isTerminated: false }, context);

  const truncated = message.subarray(0, message.length - 1 - below(encode(frames.at(-1)).length - 1));
  assert.deepEqual(receive(truncated), { frames: ofOpenStreams(frames.slice(0, -1)), isTerminated: true }, context);

  const noise = randomBytes(below(60));
  const delivered = receive(noise).frames.map(encode);
  assert.ok(Buffer.concat(delivered).length <= noise.length, context);
}
