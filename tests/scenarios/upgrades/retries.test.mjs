// Versions, retries and removals in a cluster that is upgraded from TIDINGS_PREVIOUS, a build of 0.5.0.
// needs: long, previous=ae2b5725, nodes=3
import assert from "node:assert/strict";
import { Emitter } from "@socket.io/redis-emitter";
import Redis from "ioredis";
import { startTap } from "../../clients/adapter/support.mjs";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { Node } from "../../clients/lib/node.mjs";
import { CHAT, Member, range } from "../../clients/lib/member.mjs";
import { formMixedCluster } from "./mixed.mjs";

const SETTLE_MS = 20_000;

/** Starts one new node and two old ones. */
function startMixedCluster(defer) {
  const nodes = range(3).map(() => new Node(defer, `drain.spread = "100ms"\n${CHAT}`, { hasFixedPorts: true }));
  for (const node of nodes.slice(1)) node.program = process.env.TIDINGS_PREVIOUS;
  return formMixedCluster(nodes);
}

check("old and new nodes tell each other's versions apart", async (defer) => {
  const [node, old] = await startMixedCluster(defer);
  const versionsAt = async (it) => (await it.run(["cluster", "status"])).stdout.match(/(?<= )\d+\.\d+\.\d+(\+\w+)?(?= )/g).sort();
  const versionOf = async (it) => (await it.run(["--version"])).stdout.trim().replace("tidings ", "").replace("\ncommit ", "+");
  const [current, previous] = await Promise.all([node, old].map(versionOf));
  assert.notEqual(current, previous);
  for (const observer of [node, old]) {
    await until("gossip has all versions", async () => (await versionsAt(observer)).length === 3, SETTLE_MS);
    assert.deepEqual(await versionsAt(observer), [previous, previous, current]);
  }
});

check("an emit to two rooms is stored once, wherever it is retried", async (defer) => {
  const nodes = await startMixedCluster(defer);
  const ann = await Member.start(defer, nodes[0], "all", ...range(12));
  await ann.drop();
  const emitAll = async (nodeOf) => {
    for (const data of range(12)) {
      const body = { rooms: [`chat:${data}`, "chat:all"], event: "note", data, id: `id-${data}` };
      await until("the emit is accepted", async () => (await nodeOf(data).request("POST", "/api/v1/emit", body)).ok, SETTLE_MS);
    }
  };
  for (const shift of [0, 1]) await emitAll((data) => nodes[(data + shift) % 2]);
  for (const node of nodes.slice(1)) await Object.assign(node, { program: undefined }).restart();
  await emitAll(() => nodes[2]);
  assert.equal(await ann.connect(), true);
  assert.deepEqual((await ann.notes()).toSorted((a, b) => a - b), range(12));
});

check("an id of another event is stored nowhere, and only a new node calls it a conflict", async (defer) => {
  const [node, old, other] = await startMixedCluster(defer);
  await until("the new node has taken its slots back", async () => (await node.metric("history_owned_slots")) > 64, 60_000, 200);
  const emitAll = (at, data) => Promise.all(range(24).map(async (nth) => {
    const send = () => at.request("POST", "/api/v1/emit", { room: `chat:${nth}`, event: "note", data, id: `id-${nth}` });
    return (await until("the slot has an owner", () => send().then((it) => it.status !== 503 && it), SETTLE_MS)).status;
  }));
  assert.deepEqual(new Set(await emitAll(other, "first")), new Set([202]));
  // Only the slots that the new node owns compare events.
  assert.deepEqual(new Set(await emitAll(node, "second")), new Set([202, 409]));
  assert.deepEqual(new Set(await emitAll(old, "second")), new Set([202]));
  for (const nth of range(24)) assert.equal((await old.api("GET", `/rooms/chat:${nth}/history`)).events.length, 1);
});

check("a Redis emit to two rooms is recovered by a member of one that then joins the other", async (defer) => {
  const [node] = await startMixedCluster(defer);
  const ann = await Member.start(defer, node, "b");
  ann.tap.holdResponses();
  const [redis, replies] = [new Redis(node.emitterUrl, { enableReadyCheck: false }), []];
  new Emitter({ publish: (...args) => replies.push(redis.publish(...args)) }).to(["chat:a", "chat:b"]).emit("note", 1);
  await Promise.all(replies).finally(() => redis.disconnect());
  await node.api("POST", "/rooms/chat:a/join", { users: ["ann"] });
  assert.equal(await ann.connect(), true);
  assert.deepEqual(await ann.notes(), [1]);
});

check("removals of any size hold at an old node that was down", async (defer) => {
  const [node, old] = await startMixedCluster(defer);
  const members = await Promise.all([["small"], ["a1", "b1"]].map((ids) => Member.start(defer, old, ...ids)));
  await old.stop();
  const [redis, replies] = [new Redis(node.emitterUrl, { enableReadyCheck: false }), []];
  const emitter = new Emitter({ publish: (...args) => replies.push(redis.publish(...args)) });
  const rooms = (name) => range(20).map((nth) => `chat:${name}${nth}`);
  emitter.socketsLeave("chat:small");
  emitter.in(rooms("a")).socketsLeave(rooms("b"));
  emitter.to(["chat:small", "chat:b1"]).emit("note", "secret");
  await Promise.all(replies).finally(() => redis.disconnect());
  await (await old.start()).waitUntilReady();
  const outcomes = await Promise.all(members.map(async (it) => [await it.connect(), ...(await it.notes())]));
  assert.deepEqual(outcomes, [[true], [true]]);
});

check("a client in many rooms recovers at new nodes, and is told by an old one that it has not", async (defer) => {
  const [node, old, other] = await startMixedCluster(defer);
  await Object.assign(other, { program: undefined }).restart();
  await other.waitUntilReady();
  await old.stop();
  const ann = await Member.start(defer, node, ...range(12));
  await (await old.start()).waitUntilReady();
  const moveTo = async (next) => Object.assign(ann, { node: next, tap: await startTap(defer, next.url) }).connect();

  // The old node decodes the record, and finds positions for rooms that are live there.
  await ann.drop();
  assert.equal(await moveTo(old), false);
  assert.equal(await old.metric('recoveries_total{outcome="failed",reason="class_changed"}'), 1);

  for (const id of range(12)) await ann.request("subscribe", id);
  for (const [nth, next] of [old, node, other].entries()) {
    await ann.drop();
    await node.emit(`chat:${nth}`, nth, "note");
    assert.equal(await moveTo(next), true);
    await ann.request("subscribe", `more-${nth}`);
  }
  assert.deepEqual(await ann.notes(), range(3));
});

await runChecks();
