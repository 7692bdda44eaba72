// A standalone node grows into a cluster by the manual's steps, and stalls or stops before the others have its history.
import assert from "node:assert/strict";
import { check, runChecks, sleep, until } from "../../clients/lib/check.mjs";
import { Node } from "../../clients/lib/node.mjs";
import { emitNote, TIMEOUT_MS } from "./support.mjs";

const CONFIG = `channels.chat = { rooms = ["chat:{id}"], open = true, class = "recoverable" }`;
const ROOMS = Array.from({ length: 20 }, (_, id) => `chat:${id}`);
/** Long enough for the new nodes to open all slots and to agree on a roster, and well below their wait of 15 s. */
const STALL_MS = 5000;

async function readNotes(node, room) {
  const read = async () => {
    const response = await node.request("GET", `/api/v1/rooms/${room}/history`);
    return response.ok && (await response.json());
  };
  const { events, trimmed } = await until("the history is readable", read, TIMEOUT_MS, 100);
  return { notes: events.map(({ args }) => args[0]), trimmed };
}

/** Grows a node until `isFarEnough` says so. Returns the nodes, and the promises of their starts. */
async function growUntil(defer, newCount, isFarEnough) {
  const nodes = Array.from({ length: 1 + newCount }, () => new Node(defer, CONFIG, { hasFixedPorts: true }));
  const [old, ...added] = nodes;
  await old.start();
  for (const room of ROOMS) await emitNote(old, room, "before");
  await old.stop();
  old.log = "";

  for (const [index, node] of nodes.entries()) {
    node.joinCluster(index, [old]);
    Object.assign(node.env, { TIDINGS_CLUSTER__SIZE: "3", TIDINGS_CLUSTER__REQUIRE_QUORUM: "true" });
  }
  const starts = added.map((node) => node.start());
  await until("the new nodes run", () => added.every((it) => it.log.includes("history open")), TIMEOUT_MS);
  starts.push(old.start());
  await until("the growth is far enough", () => isFarEnough(old, added), TIMEOUT_MS, 2);
  return { old, added, starts };
}

async function assertHistorySurvivesStall(defer, newCount, isTimeToStall) {
  const { old, added, starts } = await growUntil(defer, newCount, isTimeToStall);
  await old.pause();
  await sleep(STALL_MS);
  old.child.kill("SIGCONT");
  await Promise.all(starts);

  for (const node of [old, ...added]) await node.waitUntilReady();
  for (const room of ROOMS) await emitNote(added[0], room, "after");
  for (const room of ROOMS) assert.deepEqual(await readNotes(added[1], room), { notes: ["before", "after"], trimmed: false }, room);
}

const haveNewNodesMet = (_, [first]) => first.log.includes("a peer is up peer=node-2");
const haveAllNodesMet = (old, added) => [old, ...added].every(({ log }) => log.match(/a peer is up/g)?.length >= 2);

check("the history survives a stall as soon as the new nodes have met", (defer) => assertHistorySurvivesStall(defer, 2, haveNewNodesMet));

check("the history survives a stall if the new nodes alone have the cluster's size", (defer) =>
  assertHistorySurvivesStall(defer, 3, (old) => old.log.includes('state="ready"')));

check("a node that stops before the new nodes are ready hands its history over", async (defer) => {
  const { old, added, starts } = await growUntil(defer, 2, haveAllNodesMet);
  await Promise.all([old.stop(), Promise.allSettled(starts)]);
  for (const node of added) await node.waitUntilReady();
  for (const room of ROOMS) assert.deepEqual(await readNotes(added[0], room), { notes: ["before"], trimmed: false }, room);
});

check("new nodes that restart before they were ready do not call their empty history whole", async (defer) => {
  const { old, added, starts } = await growUntil(defer, 2, haveAllNodesMet);
  await Promise.all([...[old, ...added].map((node) => node.stop()), Promise.allSettled(starts)]);
  await Promise.all(added.map((node) => node.start()));
  await added[0].waitUntilReady();
  for (const room of ROOMS) {
    const { notes, trimmed } = await readNotes(added[0], room);
    assert.ok(notes.length === 1 || trimmed, `${room} lacks its event, and does not say so`);
  }
});

check("new nodes that go on without the history say so", async (defer) => {
  const { old, added, starts } = await growUntil(defer, 2, haveNewNodesMet);
  await old.pause();
  const rooms = [];
  await added[0].waitUntilReady();
  for (const room of ROOMS) rooms.push(await readNotes(added[0], room));
  // A busy test process can pause the node late, when some rooms or all are copied.
  const lacking = rooms.filter(({ notes }) => notes.length === 0);
  assert.ok(lacking.every(({ trimmed }) => trimmed));
  const hasLogged = (text) => added.some(({ log }) => log.includes(text));
  if (lacking.length === ROOMS.length) {
    await until("the warning", () => hasLogged("gave up waiting for a node"), TIMEOUT_MS);
    assert.ok(hasLogged("waiting for a node that may hold their history"));
  }
  old.child.kill("SIGCONT");
  await Promise.all(starts);
});

await runChecks({ concurrency: 1 });
