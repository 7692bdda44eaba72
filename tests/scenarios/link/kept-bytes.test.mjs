// What the package keeps holds no slice of Node's buffer pool, or of a read from the link. Each would retain 64 KiB.
import assert from "node:assert/strict";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { connectClient, roundTrip, startPair, startServer, startTap } from "../../clients/adapter/support.mjs";
import { check, once, runChecks, until } from "../../clients/lib/check.mjs";
import { API_KEY, startNode } from "../../clients/lib/node.mjs";

process.env.TIDINGS_API_KEY = API_KEY;
setFlagsFromString("--expose-gc");
const gc = runInNewContext("gc");

const COUNT = 40;
const CHANNEL = '[channels.log]\nrooms = ["log"]\nclass = "recoverable"';

function bufferBytes() {
  gc();
  return process.memoryUsage().arrayBuffers;
}

/** Uses up the pool's current block, as other traffic would. */
function usePool() {
  for (let nth = 0; nth < 4; nth++) Buffer.allocUnsafe(Buffer.poolSize / 3);
}

/** Runs `keepOne` repeatedly, and waits until what remains of it is far less than a block each time. */
async function assertKeepsLittle(keepOne) {
  const before = bufferBytes();
  for (let nth = 0; nth < COUNT; nth++) {
    await keepOne(nth);
    usePool();
  }
  const each = () => (bufferBytes() - before) / COUNT;
  await until(() => `less than 16 KiB are kept for each, and not ${each()} bytes`, () => each() < 16_384, 5000, 200);
}

async function startTapped(defer, way, config = "") {
  const node = await startNode(defer, config);
  const tap = await startTap(defer, node.privateUrl);
  const server = await startServer(defer, way, { tidings: tap.url });
  await server.linked;
  return { tap, server };
}

check("socket.data", async (defer) => {
  const { server } = await startTapped(defer, "server");
  let readCount = 0;
  // The package reads the data when it stores it. Each socket's copy then comes from another block.
  const createData = () => ({
    get user() {
      usePool();
      return (readCount += 1);
    },
  });
  server.io.on("connection", (socket) => (socket.data = createData()));
  await assertKeepsLittle(async (nth) => {
    await connectClient(defer, server);
    if (nth === COUNT - 1) await until("all data is stored", () => readCount >= COUNT);
  });
});

check("attachments of emits that are not confirmed", async (defer) => {
  const { tap, server } = await startTapped(defer, "server", CHANNEL);
  tap.holdResponses();
  await assertKeepsLittle(async () => {
    server.io.to("log").emit("line", Buffer.from("tea"));
    await new Promise(setImmediate);
  });
  tap.release();
});

check("attachments of emits that wait for a link", async (defer) => {
  const { tap, server } = await startTapped(defer, "adapter");
  tap.isOpen = false;
  tap.cut();
  await until("the link is down", () => server.errors.length > 0);
  await assertKeepsLittle(() => server.io.to("log").emit("line", Buffer.from("tea")));
  tap.isOpen = true;
  await once(server.events, "linked");
});

check("bytes from another server, which recovery may keep", async (defer) => {
  const node = await startNode(defer, "");
  const options = { urls: [node.privateUrl, node.privateUrl], connectionStateRecovery: {} };
  const [sender, receiver] = await startPair(defer, "adapter", options);
  const { socket } = await connectClient(defer, receiver);
  socket.data.key = Buffer.from("key");
  const sent = [];
  socket.onAnyOutgoing((_name, bytes) => sent.push(bytes));
  await roundTrip(receiver);
  sender.io.emit("line", Buffer.from("tea"));
  await until("the event arrives", () => sent.length > 0);
  const [{ data }] = await sender.io.fetchSockets();
  assert.deepEqual([sent[0], data.key].map((bytes) => Buffer.from(bytes.buffer).toString()), ["tea", "key"]);
});

await runChecks({ isSerial: true });
