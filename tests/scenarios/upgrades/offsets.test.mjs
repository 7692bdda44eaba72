// A client in 50 rooms recovers while a cluster is upgraded from TIDINGS_PREVIOUS, a build of 0.2.0, whose
// nodes read only version 1 of offsets.
// needs: long, previous=3fb86e2d
import assert from "node:assert/strict";
import { startTap } from "../../clients/adapter/support.mjs";
import { emitKept } from "../../clients/lib/age.mjs";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { formCluster, Node } from "../../clients/lib/node.mjs";
import { CHAT, Member, range } from "../../clients/lib/member.mjs";
import { SETTLE_MS, SLOT_COUNT, sum, waitUntilReplicated } from "../../clients/lib/replication.mjs";

const { TIDINGS_PREVIOUS } = process.env;
const SETTINGS = `drain.spread = "100ms"\nlimits.events_per_minute_per_user = 0\n${CHAT}`;
const ROOMS = range(50);
const MAX_COMPACT_LENGTH = 300;

/** Emits the next note to each room, and returns all notes that are then due. @param {Member} member */
async function emitNotes({ node, received: { length } }) {
  await emitKept(node, ROOMS.map((id) => ({ room: `chat:${id}`, data: length + id })));
  return range(length + ROOMS.length);
}

/**
 * Requires each note once, and returns the last offset.
 * @param {Member} member
 * @param {number[]} notes
 * @returns {Promise<string>}
 */
async function receive(member, notes) {
  await until("the notes arrive", () => member.received.length >= notes.length, SETTLE_MS);
  assert.deepEqual(member.received.toSorted((a, b) => a - b), notes);
  return member.socket._lastOffset;
}

/** Connects a member to another node, and returns whether it has recovered. @param {Member} member @param {Node} node */
async function connectTo(member, node) {
  return Object.assign(member, { node, tap: await startTap(member.defer, node.url) }).connect();
}

/**
 * Recovers at each node in turn, and checks the offsets of replayed and live events.
 * @param {Member} member
 * @param {Node[]} nodes
 * @param {"1" | "2"} version
 * @param {string} when
 */
async function recoverAt(member, nodes, version, when) {
  const offsets = [];
  for (const node of nodes) {
    await member.drop();
    const missed = await emitNotes(member);
    assert.equal(await connectTo(member, node), true, `the client recovers ${when}`);
    offsets.push(await receive(member, missed), await receive(member, await emitNotes(member)));
  }
  console.log(`# lengths ${when}: ${offsets.map((it) => it.length).join(" ")}`);
  for (const offset of offsets) assert.equal(offset[0], version, `the version ${when}`);
  return offsets;
}

check("offsets are compact only while all members read them", async (defer) => {
  const createOld = () => Object.assign(new Node(defer, SETTINGS, { hasFixedPorts: true }), { program: TIDINGS_PREVIOUS });
  const nodes = await formCluster(range(3).map(createOld));
  const [a, b, c] = nodes;
  /** @param {Node} node @param {string} [program] */
  const restart = async (node, program) => {
    await Object.assign(node, { program }).restart();
    await waitUntilReplicated(nodes);
  };
  await waitUntilReplicated(nodes);
  const ann = await Member.start(defer, a, ...ROOMS);
  const plain = (await recoverAt(ann, nodes, "1", "on 0.2.0")).at(-1);
  const countAtPlain = ann.received.length;
  for (const node of [a, b]) {
    await restart(node);
    await recoverAt(ann, nodes, "1", "beside 0.2.0");
  }

  await recoverAt(ann, [a], "1", "before the last upgrade");
  await c.stop("SIGKILL");
  await until("the others own all slots", async () => {
    const views = await Promise.all([a, b].map((node) => node.api("GET", "/cluster/slots")));
    return sum(views.map(({ figures }) => figures.ownedSlots)) === SLOT_COUNT;
  }, SETTLE_MS, 200);
  await recoverAt(ann, [a, b], "1", "beside a dead voter of 0.2.0");
  await (await Object.assign(c, { program: undefined }).start()).waitUntilReady();
  await waitUntilReplicated(nodes);
  await recoverAt(ann, nodes, "2", "after the upgrade");

  for (const node of nodes) {
    await restart(node);
    if (node === ann.node) assert.equal(await ann.connect(), true);
  }
  const offsets = await recoverAt(ann, nodes, "2", "after a rolling restart");
  for (const offset of offsets) assert.ok(offset.length <= MAX_COMPACT_LENGTH, offset);

  for (const [after, count] of [[plain, countAtPlain], [offsets.at(-2), ann.received.length - ROOMS.length]]) {
    const expected = ann.received.slice(count).filter((it) => it % ROOMS.length === 0);
    const { events, upTo } = await a.api("GET", `/rooms/chat:0/history?after=${after}`);
    assert.deepEqual([events.map(({ args }) => args[0]), upTo[0]], [expected, "1"]);
    const reader = await Member.start(defer, b);
    await reader.request("subscribe", 0, { after });
    await receive(reader, expected);
    reader.socket.close();
  }

  const idle = await Member.start(defer, c, ...ROOMS);
  await receive(ann, await emitNotes(ann));
  await until("the idle client has an offset", () => idle.received.length === ROOMS.length);
  await idle.drop();
  await restart(a, TIDINGS_PREVIOUS);
  await recoverAt(ann, [b, c, a], "1", "after a downgrade");
  assert.equal(await connectTo(idle, a), false, "0.2.0 reports that it cannot recover from a compact offset");
});

await runChecks({ deadlineMs: 300_000 });
