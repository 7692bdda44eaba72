// Routine events and incidents of a cluster and its history.
import assert from "node:assert/strict";
import { rmSync, writeFileSync } from "node:fs";
import { check } from "../../clients/lib/check.mjs";
import { formCluster, Node, startCluster } from "../../clients/lib/node.mjs";
import { findTool } from "../../clients/lib/tools.mjs";
import { emitNote } from "../../scenarios/outages/support.mjs";
import { Recording } from "./recording.mjs";
import { assertDoctorFinds, CHAT_CONFIG, settle, waitFor } from "./support.mjs";

// Only a node that goes on without a quorum resets its history, and can lose events.
const CONFIG = `${CHAT_CONFIG}cluster = { grace_period = "1s", require_quorum = false }`;
const OPTIONS = { hasFixedPorts: true };
const ROOMS = Array.from({ length: 32 }, (_, id) => `chat:${id}`);

/** @type {(node: Node, data: string) => Promise<unknown>} */
const emitToAllRooms = (node, data) => Promise.all(ROOMS.map((room) => emitNote(node, room, data)));

/** @type {(node: Node) => Promise<number>} */
async function countEvents(node) {
  const pages = await Promise.all(ROOMS.map((room) => node.api("GET", `/rooms/${room}/history`)));
  return pages.flatMap((page) => page.events).length;
}

/**
 * Starts nodes that have stored an event in each room.
 * @param {(cleanup: () => void) => void} defer
 */
async function startWithHistory(defer, size = 3) {
  const nodes = await startCluster(defer, size, size > 1 ? CONFIG : CHAT_CONFIG, OPTIONS);
  await settle(nodes);
  await emitToAllRooms(nodes[0], "before");
  return { nodes, recording: new Recording(nodes) };
}

/**
 * Leaves the first node alone until it has taken over all slots and `action` is done.
 * @param {Node[]} nodes
 * @param {() => Promise<unknown>} [action]
 */
async function isolateFirst(nodes, action) {
  const [node, ...others] = nodes;
  await Promise.all(others.map((it) => it.pause()));
  await waitFor("the node owns all slots", async () => (await node.metric("history_owned_slots")) === 256);
  assert.ok((await node.metric("history_resets_total")) > 0);
  await action?.();
  for (const { child } of others) child.kill("SIGCONT");
  await settle(nodes);
}

check("a first start, a rolling restart and scaling fire nothing", async (defer) => {
  const [added, ...nodes] = Array.from({ length: 4 }, () => new Node(defer, CONFIG, OPTIONS));
  const recording = new Recording(nodes);
  await recording.during(async () => settle(await formCluster(nodes)));
  await emitToAllRooms(nodes[0], "before");
  await recording.hold();
  await recording.during(async () => {
    for (const node of nodes) {
      await node.restart();
      await settle(nodes);
    }
    added.joinCluster(3, nodes);
    added.env.TIDINGS_CLUSTER__SIZE = "3";
    recording.targets.push(await added.start());
    await settle([...nodes, added]);
  });
  await recording.hold();
  await recording.during(async () => {
    await added.stop();
    recording.targets = nodes;
    await settle(nodes);
    for (const it of nodes) await waitFor("the node has left", async () => !(await it.metric("cluster_missing_nodes")));
  });
  await recording.hold();
  await recording.assertFired();
  assert.doesNotMatch((await nodes[0].run(["doctor"])).stdout, /warning +failures|cluster lacks/);
});

check("an outage fires only if it loses events", async (defer) => {
  const { nodes, recording } = await startWithHistory(defer);
  await recording.hold();
  await recording.during(() => isolateFirst(nodes));
  await recording.hold();
  assert.equal(await countEvents(nodes[0]), ROOMS.length);
  await recording.assertFired();

  await recording.during(() => isolateFirst(nodes, () => emitToAllRooms(nodes[0], "alone")));
  await waitFor("all gaps are stored", async () => (await nodes[0].metric("history_unconfirmed_rooms")) === 0);
  await recording.hold();
  assert.ok((await countEvents(nodes[0])) < 2 * ROOMS.length);
  await recording.assertFired("EventsLost");
});

check("one pod is missing, and then all are", async (defer) => {
  const { nodes, recording } = await startWithHistory(defer);
  await recording.targets.pop()?.stop("SIGKILL");
  await recording.during(() => settle(recording.targets));
  await recording.hold();
  await recording.assertFired("NodesMissing");
  await assertDoctorFinds(nodes[0], /warning +cluster +the cluster lacks 1 of its 3 nodes; node-2 .*cluster\.size/);

  // A restart makes gossip forget the dead node, as ten minutes do.
  await Promise.all(recording.targets.map((it) => it.stop("SIGKILL")));
  recording.targets = [];
  await recording.hold();
  await recording.assertFired("NodesMissing", "NoNodes");
  await Promise.all(nodes.slice(0, 2).map((it) => it.start()));
  await settle(nodes.slice(0, 2));
  assert.match((await nodes[0].run(["cluster", "status"])).stdout, /lacks 1 of its 3 nodes; .*\(id \w{16}\) is away/);
});

check("two disks are lost, and the advice restores the quorum", async (defer) => {
  const { nodes, recording } = await startWithHistory(defer);
  const [node, ...lost] = nodes;
  await Promise.all(lost.map((it) => it.stop("SIGKILL")));
  await waitFor("the node owns all slots", async () => (await node.metric("history_owned_slots")) === 256);
  await waitFor("the quorum is lost", () => node.metric('health_reason{reason="no_quorum"}'));
  await recording.hold();
  await recording.assertFired("Down", "NodesMissing", "NoQuorum", "UnderCopied");
  await assertDoctorFinds(node, /tidings cluster forget/);

  for (const [, id] of (await node.run(["cluster", "status"])).stdout.matchAll(/\(id (\w+)\)/g)) {
    assert.equal((await node.run(["cluster", "forget", id])).code, 0);
  }
  for (const { home } of lost) rmSync(`${home}/data`, { recursive: true });
  await Promise.all(lost.map((it) => it.start()));
  await settle(nodes);
  const repaired = new Recording(nodes);
  await repaired.hold();
  assert.ok((await countEvents(node)) < ROOMS.length);
  await repaired.assertFired("HistoryCut");
});

for (const size of [1, 3]) {
  check(`a power failure of ${size} of ${size} nodes cuts the history before the first scrape`, async (defer) => {
    const { nodes, recording } = await startWithHistory(defer, size);
    await Promise.all(nodes.map((it) => it.stop("SIGKILL")));
    for (const { home } of nodes) writeFileSync(`${home}/data/store/state`, "tidings-store 1\nanother-boot\nopen\n");
    await Promise.all(nodes.map((it) => it.start()));
    await settle(nodes);
    await recording.hold();
    await recording.assertFired("HistoryCut");
    const reports = await Promise.all(nodes.map((it) => it.run(["doctor"])));
    assert.match(reports.map((it) => it.stdout).join(""), /warning +failures +history was lost/);
  });
}

check("a node that cannot join does not count its probes as API failures", async (defer) => {
  const [node, seed] = Array.from({ length: 2 }, () => new Node(defer, CONFIG, OPTIONS));
  node.joinCluster(0, [seed]);
  node.env.TIDINGS_CLUSTER__SIZE = "3";
  node.child = node.spawn(["serve"], { stdio: "ignore" });
  await waitFor("the node has not joined", () => node.metric('health_reason{reason="not_joined"}').catch(() => 0));
  const recording = new Recording([node]);
  await recording.hold(async () => assert.equal((await node.request("GET", "/health/ready")).status, 503));
  await recording.assertFired("NotJoined", "NodesMissing");
});

check("a clock is five seconds ahead", async (defer) => {
  const env = { LD_PRELOAD: findTool("lib/libfaketimeMT.so.1"), FAKETIME: "+5", FAKETIME_DONT_FAKE_MONOTONIC: "1" };
  const nodes = await formCluster([new Node(defer, CONFIG), new Node(defer, CONFIG, { env })]);
  await settle(nodes);
  await waitFor("the offset is measured", () => nodes[0].metric("cluster_clock_offset_seconds"));
  const recording = new Recording(nodes);
  await recording.hold();
  await recording.assertFired("ClocksDiffer");
  await assertDoctorFinds(nodes[0], /node-1: its clock differs/);
});
