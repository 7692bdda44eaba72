// Nodes whose disks were moved or rolled back, or that were down for long. libfaketime moves their wall clock.
// needs: preload, nodes=3
import assert from "node:assert/strict";
import { cpSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { createTempDir, formCluster, Node } from "../../clients/lib/node.mjs";
import { SETTLE_MS, waitUntilReplicated } from "../../clients/lib/replication.mjs";
import { hs256 } from "../../clients/lib/tokens.mjs";
import { findTool } from "../../clients/lib/tools.mjs";
import { apiOf, CONFIG, newAnswer, openClient, read } from "../streams/support.mjs";

const ROOMS = Array.from({ length: 12 }, (_, index) => `answer:ann:${index}`);
const ABSENCE_LOG = /this node was down for long/;

/** Starts nodes whose rooms have the event 1. @param {(cleanup: () => void) => void} defer @param {number} size */
async function startWithEvents(defer, size) {
  const clock = `${createTempDir("clock-")}/offset`;
  const setMinute = (/** @type {number} */ minute) => {
    writeFileSync(`${clock}.new`, `${minute < 0 ? "" : "+"}${minute}m`);
    renameSync(`${clock}.new`, clock);
  };
  setMinute(0);
  const env = {
    LD_PRELOAD: findTool("lib/libfaketimeMT.so.1"),
    FAKETIME_TIMESTAMP_FILE: clock,
    FAKETIME_CACHE_DURATION: "1",
    FAKETIME_DONT_FAKE_MONOTONIC: "1",
    NO_FAKE_STAT: "1",
    TIDINGS_DRAIN__SPREAD: "100ms",
  };
  const nodes = await formCluster(Array.from({ length: size }, () => new Node(defer, CONFIG, { env, hasFixedPorts: true })));
  await settle(nodes);
  await emit(nodes, 1);
  return { nodes, setMinute };
}

/** @param {Node[]} nodes */
const settle = (nodes) => (nodes.length > 1 ? waitUntilReplicated(nodes) : undefined);

/** @type {(nodes: Node[], signal?: string) => Promise<unknown>} */
const stop = (nodes, signal) => Promise.all(nodes.map((node) => node.stop(signal)));

/** @param {Node[]} nodes */
async function start(nodes) {
  await Promise.all(nodes.map(async (node) => (await Object.assign(node, { log: "" }).start()).waitUntilReady()));
  await settle(nodes);
}

/** @type {(nodes: Node[], data: number) => Promise<unknown>} */
const emit = (nodes, data) => apiOf(...nodes).emitBatch(ROOMS.map((room) => ({ room, event: "note", data })));

/** Copies the nodes' stores, and returns a function that puts the copies in their place. @param {Node[]} nodes */
function copyDisks(nodes) {
  for (const { home } of nodes) cpSync(`${home}/data/store`, `${home}/copy`, { recursive: true });
  return () => {
    for (const { home } of nodes) {
      rmSync(`${home}/data/store`, { recursive: true });
      renameSync(`${home}/copy`, `${home}/data/store`);
    }
  };
}

/** @param {Node[]} nodes @param {{ notes: number[], complete: boolean }} expected */
async function expectHistory(nodes, expected) {
  for (const room of ROOMS) {
    const { events, complete } = await apiOf(...nodes).history(room);
    assert.deepEqual({ notes: events.map(({ args }) => args[0]), complete }, expected, room);
  }
  for (const node of nodes) assert.equal(await node.metric("history_cuts_total"), 0);
}

for (const size of [1, 3]) {
  check(`${size} of ${size} nodes keep their history on new disks, and report a rollback`, async (defer) => {
    const { nodes, setMinute } = await startWithEvents(defer, size);
    await stop(nodes);
    copyDisks(nodes)();
    const rollBack = copyDisks(nodes);
    setMinute(1);
    await start(nodes);
    await emit(nodes, 2);
    await expectHistory(nodes, { notes: [1, 2], complete: true });

    await stop(nodes);
    rollBack();
    setMinute(10);
    await start(nodes);
    await emit(nodes, 3);
    await expectHistory(nodes, { notes: [1, 3], complete: false });
    for (const node of nodes) assert.match(node.log, ABSENCE_LOG);

    await stop(nodes);
    await start(nodes);
    for (const node of nodes) assert.doesNotMatch(node.log, ABSENCE_LOG);
  });
}

check("a node that stops before it has a quorum is still absent at its next start", async (defer) => {
  const { nodes, setMinute } = await startWithEvents(defer, 3);
  await stop(nodes, "SIGKILL");
  setMinute(10);
  for (const node of nodes) {
    // The start ends only with a quorum.
    node.start().catch(() => {});
    await until("the node runs", () => node.request("GET", "/health/live").then(({ ok }) => ok, () => false), SETTLE_MS);
    await node.stop("SIGKILL");
  }
  await start(nodes);
  await emit(nodes, 2);
  await expectHistory(nodes, { notes: [1, 2], complete: false });
});

check("a running node keeps up with its clock, so that a crash is no absence", async (defer) => {
  const { nodes, setMinute } = await startWithEvents(defer, 1);
  setMinute(10);
  const readClock = async () => Date.parse((await nodes[0].request("GET", "/health")).headers.get("date"));
  // The node compares its clock with the stored time once per second.
  const earliest = Date.now() + 10 * 60_000 + 5000;
  await until("the node has run on the new clock", async () => (await readClock()) > earliest, SETTLE_MS);
  await nodes[0].restart("SIGKILL");
  await emit(nodes, 2);
  await expectHistory(nodes, { notes: [1, 2], complete: true });
});

for (const minute of [10, -10]) {
  check(`a finished stream stays readable after an absence of ${minute} minutes`, async (defer) => {
    const { nodes, setMinute } = await startWithEvents(defer, 1);
    const { user, id, room } = newAnswer();
    assert.equal(await (await apiOf(...nodes).startStream(room, ["a", "b"])).ended, "finished");
    await stop(nodes);
    setMinute(minute);
    await start(nodes);
    await expectHistory(nodes, { notes: [1], complete: false });
    // For a node whose clock is behind, the token would be from the future.
    const getToken = () => hs256({ sub: user }, { noTimestamp: true }).token;
    const reader = read(openClient(defer, nodes[0], user, { getToken }), id);
    assert.deepEqual([await reader.ended, reader.chunks], ["finished", ["a", "b"]]);
  });
}

await runChecks();
