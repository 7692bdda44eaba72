// Nodes that TIDINGS_PREVIOUS, a build of 0.2.0, has aged are upgraded with all the events that they still hold.
// needs: long, previous=3fb86e2d, nodes=3
import assert from "node:assert/strict";
import { rmSync } from "node:fs";
import { join } from "node:path";
import { io } from "socket.io-client";
import { AGING_SETTINGS, forgetRooms, MAX_CHAIN_EPOCHS } from "../../clients/lib/age.mjs";
import { ARCHIVE, ARCHIVE_CHANNELS, ARCHIVE_SLOTS, copyStore, createOldStore, readRoom } from "../../clients/lib/archive.mjs";
import { check, collect, runChecks, until } from "../../clients/lib/check.mjs";
import { formCluster, Node } from "../../clients/lib/node.mjs";
import { SETTLE_MS, sum, waitUntilReplicated } from "../../clients/lib/replication.mjs";

const { TIDINGS_PREVIOUS } = process.env;
/** Room in the chains for a cluster to form. 0.2.0 copies no event that is older than its chain. */
const SPARE_EPOCHS = 8;
const EVENT_COUNT = ARCHIVE.flatMap(({ retained }) => retained).length;
/** Clients need more time for a ping than `AGING_SETTINGS` allows. */
const UPGRADED_ENV = { TIDINGS_ENGINE__PING_TIMEOUT: "20s", TIDINGS_LIMITS__EVENTS_PER_MINUTE_PER_USER: "10000" };

const store = await createOldStore(TIDINGS_PREVIOUS, { restarts: MAX_CHAIN_EPOCHS - SPARE_EPOCHS, forgetsRooms: false });

const createNode = (defer) => new Node(defer, AGING_SETTINGS + ARCHIVE_CHANNELS, { hasFixedPorts: true });

/** Starts nodes of 0.2.0 whose archive is older than their epoch chains. @returns {Promise<Node[]>} */
async function startOldNodes(defer, count) {
  const nodes = Array.from({ length: count }, () => Object.assign(createNode(defer), { program: TIDINGS_PREVIOUS }));
  copyStore(store, join(nodes[0].home, "data"));
  await waitUntilReplicated(await formCluster(nodes));
  // 0.2.0 lists the old events of these slots in a checkpoint, and hides those of the others.
  await forgetRooms(nodes[0], ARCHIVE_SLOTS.filter((slot) => slot % 2 === 1));
  for (const { room, retained } of ARCHIVE) assert.deepEqual(await readRoom(nodes[0], room), retained, `0.2.0 has ${room}`);
  for (let epoch = 0; epoch < SPARE_EPOCHS; epoch += 1) {
    await Promise.all(nodes.map((node) => node.stop()));
    await waitUntilReplicated(await formCluster(nodes));
  }
  const isHidden = async () => (await nodes[0].api("GET", `/rooms/${ARCHIVE[0].room}/history`)).events.length === 0;
  await until("0.2.0 hides events", isHidden, SETTLE_MS, 200);
  const countHeld = async () => sum(await Promise.all(nodes.map((node) => node.metric("recovery_entries"))));
  await until("0.2.0 still holds all events", async () => (await countHeld()) === EVENT_COUNT, SETTLE_MS, 200);
  return nodes;
}

/** Makes the node's next start an upgrade. @param {Node} node @returns {Node} */
const withNewProgram = (node) => Object.assign(node, { program: undefined, env: { ...node.env, ...UPGRADED_ENV } });

/** Requires exactly the retained events, from the history route and for a client. @param {Node} node @param {string} when */
async function expectArchive(node, when) {
  const served = await Promise.all(ARCHIVE.map(({ room }) => readRoom(node, room)));
  assert.equal(served.flat().length, EVENT_COUNT, `${served.flat().length} of ${EVENT_COUNT} events are served ${when}`);
  assert.deepEqual(served, ARCHIVE.map(({ retained }) => retained));
  const socket = io(node.url, { auth: await node.session("ann"), transports: ["websocket"], reconnection: false });
  const notes = collect(socket, "note");
  for (const { room, retained } of ARCHIVE) {
    const [channel, id] = room.split(":");
    assert.deepEqual(await readRoom(node, room, "newest"), retained.toReversed(), `${room} in reverse ${when}`);
    const { ok, complete } = await socket.emitWithAck(`subscribe:${channel}`, { id }, { all: true });
    assert.deepEqual([ok, notes.splice(0).map(([data]) => data)], [true, retained], `the replay of ${room} ${when}`);
    if (retained[0] !== 0) assert.equal(complete, false, `${room} lacks its start ${when}`);
    await socket.emitWithAck(`unsubscribe:${channel}`, { id });
  }
  socket.close();
}

/** Replaces each node's disk in turn, so that only copies of the events remain. @param {Node[]} nodes */
async function replaceDisks(nodes) {
  for (const [index, node] of nodes.entries()) {
    await node.stop("SIGKILL");
    rmSync(join(node.home, "data"), { recursive: true });
    await (await node.start()).waitUntilReady();
    await waitUntilReplicated(nodes);
    await expectArchive(node, `after the loss of disk ${index}`);
  }
}

check("a single node serves the events that 0.2.0 had hidden, and copies them to a cluster", async (defer) => {
  const [node] = await startOldNodes(defer, 1);
  await withNewProgram(node).restart();
  await expectArchive(node, "after the upgrade");
  await node.stop();
  const nodes = Array.from({ length: 3 }, () => withNewProgram(createNode(defer)));
  copyStore(join(node.home, "data/store"), join(nodes[0].home, "data"));
  await waitUntilReplicated(await formCluster(nodes));
  await replaceDisks(nodes);
});

check("a cluster keeps its events if all nodes are upgraded at once", async (defer) => {
  const nodes = await startOldNodes(defer, 3);
  await Promise.all(nodes.map((node) => node.stop()));
  await waitUntilReplicated(await formCluster(nodes.map(withNewProgram)));
  await expectArchive(nodes[0], "after the upgrade");
  await replaceDisks(nodes);
});

await runChecks({ isSerial: true, deadlineMs: 400_000 });
