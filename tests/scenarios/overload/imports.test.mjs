// Live events that outpace the link to a peer slow their sender down, and none that was accepted is lost.
// needs: namespaces, nodes=3
import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { Emitter } from "@socket.io/redis-emitter";
import { Redis } from "ioredis";
import { check, once, runChecks, until } from "../../clients/lib/check.mjs";
import { range } from "../../clients/lib/member.mjs";
import { API_KEY, spawnChild } from "../../clients/lib/node.mjs";
import { connectMember, startNodes, TIMEOUT_MS, waitForDeadPeers } from "../outages/support.mjs";

const HOLD_THREAD = fileURLToPath(new URL("../../clients/hold_thread.py", import.meta.url));
const CONFIG = `cluster.queue = "256KiB"
auth.mode = "session"
channels.team = { rooms = ["team:{id}"], class = "live", open = true, client_events = ["cursor"] }
channels.chat = { rooms = ["chat:{id}"], open = true, class = "recoverable" }`;

const row = (number, bytes, room = "team:a") => ({ room, event: "note", data: [number, "x".repeat(bytes)] });
const numbersOf = (socket) => socket.notes.map(([number]) => number);

async function sendBatch(node, emits) {
  const { results = emits.map(() => ({ error: true })) } = await (await node.request("POST", "/api/v1/emit/batch", emits)).json();
  return results.map(({ error }) => !error);
}

/** Each sends emits, and returns whether each was accepted. */
const WAYS = {
  "concurrent batches": async (node, emits) => {
    const batches = range(10).map((number) => emits.slice(number * emits.length / 10, (number + 1) * emits.length / 10));
    return (await Promise.all(batches.map((batch) => sendBatch(node, batch)))).flat();
  },
  "a batch behind a recoverable event": async (node, emits) => (await sendBatch(node, [row(-1, 0, "chat:a"), ...emits])).slice(1),
  "a stream": async (node, emits) => {
    const body = emits.map((emit) => `${JSON.stringify(emit)}\n`).join("");
    const response = await fetch(`${node.privateUrl}/api/v1/emit/stream`, { method: "POST", headers: { authorization: `Bearer ${API_KEY}` }, body });
    return (await response.text()).trim().split("\n").map((line) => !JSON.parse(line).error);
  },
  "a Redis emitter": async (node, emits) => {
    const [redis, replies] = [new Redis(node.emitterUrl), []];
    const emitter = new Emitter({ publish: (...args) => replies.push(redis.publish(...args)) });
    for (const { room, event, data } of emits) emitter.to(room).emit(event, data);
    return (await Promise.all(replies).finally(() => redis.disconnect())).map(Boolean);
  },
};

check("every accepted event arrives, whatever its way and size", async (defer) => {
  const [node, peer] = await startNodes(defer, CONFIG);
  const socket = await connectMember(peer, "ann", "team:a", "chat:a");
  for (const [way, send] of Object.entries(WAYS)) {
    for (const [count, bytes] of [[900, 5000], [10, 600_000]]) {
      socket.notes.length = 0;
      const results = await send(node, range(count).map((number) => row(number, bytes)));
      const accepted = range(count).filter((number) => results[number]);
      assert.ok(accepted.length > 0, way);
      const received = () => numbersOf(socket).filter((number) => number >= 0);
      await until(() => `${way}: ${received().length} of ${accepted.length} arrive`, () => received().length >= accepted.length, TIMEOUT_MS);
      assert.deepEqual(received().toSorted((a, b) => a - b), accepted, way);
    }
  }
  assert.doesNotMatch(node.log, /dropped live events/);
});

check("a peer that takes nothing causes 503 only for its rooms, and a dead one none", async (defer) => {
  const [node, peer, other] = await startNodes(defer, CONFIG, { env: { TIDINGS_NODE__SHARDS: "1" } });
  const [stalled, bystander] = [await connectMember(peer, "ann", "team:a"), await connectMember(other, "bob", "team:b")];
  const holder = spawnChild("python3", [HOLD_THREAD, peer.child.pid, "shard-0"], { stdio: ["pipe", "pipe", "inherit"] });
  await once(holder.stdout, "data");
  const accepted = [];
  let response;
  while ((response = await node.request("POST", "/api/v1/emit", row(accepted.length, 100_000))).ok) accepted.push(await response.json());
  assert.deepEqual([response.status, (await response.json()).error.code, response.headers.has("retry-after")], [503, "unavailable", true]);
  assert.deepEqual(await sendBatch(node, [row(0, 0, "team:b"), row(-1, 0), row(1, 0, "team:b")]), [true, false, false]);
  const [sender, neighbour] = [await connectMember(node, "eve", "team:a", "team:c"), await connectMember(node, "joe", "team:c")];
  const cursor = once(neighbour, "cursor");
  for (const room of ["team:a", "team:c"]) sender.emit("cursor", { room });
  await cursor;
  assert.doesNotMatch(node.log, /a node takes no events/, "a client's event has waited for the peer");
  holder.kill("SIGKILL");
  await until("the accepted events arrive", () => stalled.notes.length >= accepted.length && bystander.notes.length > 0, TIMEOUT_MS);
  assert.deepEqual([numbersOf(stalled), numbersOf(bystander)], [range(accepted.length), [0]]);

  peer.child.kill("SIGSTOP");
  await waitForDeadPeers(node, 1);
  assert.ok((await sendBatch(node, range(50).map((number) => row(number, 100_000)))).every(Boolean));
});

check("a flood of large joins displaces no event", async (defer) => {
  const [node, peer] = await startNodes(defer, CONFIG.replace("256KiB", "1MiB"));
  const socket = await connectMember(peer, "ann", "team:a");
  const users = range(1000).map((number) => `${"u".repeat(100)}${number}`);
  const join = async (number) => (await node.request("POST", `/api/v1/rooms/group${number}/join`, { users })).status;
  const joins = Promise.all(range(100).map(join));
  for (const number of range(10)) await node.emit("team:a", [number]);
  assert.deepEqual(new Set([...await joins, 503]), new Set([202, 503]));
  await until("the events arrive", () => socket.notes.length === 10, TIMEOUT_MS);
  assert.equal(await node.metric("cluster_dropped_total"), 0);
});

check("slow readers on a peer slow down their own room's sender, and hold up no other room", async (defer) => {
  const [node, peer] = await startNodes(defer, CONFIG, { env: { TIDINGS_NODE__SHARDS: "1" } });
  // A shard tolerates a hundred.
  const readers = await Promise.all(range(110).map((number) => connectMember(peer, `user${number}`, "team:a")));
  const bystander = await connectMember(peer, "eve", "team:b");
  // Each reads one chunk of up to 64 KiB at a time.
  const streams = readers.map(({ io }) => io.engine.transport.ws._socket);
  for (const stream of streams) stream.on("data", () => stream.pause());
  const timer = setInterval(() => streams.forEach((stream) => stream.resume()), 200);
  defer(() => clearInterval(timer));
  assert.deepEqual(await sendBatch(node, range(10).map((number) => row(number, 900_000))), Array(10).fill(true));

  const isDelayed = async () => {
    const startedAt = performance.now();
    await node.emit("team:a", [0]);
    return performance.now() - startedAt >= 100;
  };
  await until("the sender is delayed", async () => (await isDelayed()) && isDelayed(), TIMEOUT_MS);
  await Promise.all(range(300).map(() => node.emit("team:a", [0])));
  await node.emit("team:b", [0]);
  await until("the other room's event arrives", () => bystander.notes.length > 0, TIMEOUT_MS);
  assert.ok(readers[0].notes.length < 8, "the other room waited for the readers");
});

await runChecks({ deadlineMs: 150_000 });
