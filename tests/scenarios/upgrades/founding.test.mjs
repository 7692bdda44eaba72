// Clusters that 0.4.0 has founded, or has begun to, keep their history when they are upgraded and get new machines.
// needs: long, previous=85957f34, nodes=3
import assert from "node:assert/strict";
import { check, runChecks, sleep, until } from "../../clients/lib/check.mjs";
import { Member } from "../../clients/lib/member.mjs";
import { waitUntilReplicated } from "../../clients/lib/replication.mjs";
import { assertHasPast, configure, createMachines, launch, makePast, stopAll, waitForOneCluster } from "../founding/machines.mjs";
import { TIMEOUT_MS } from "../outages/support.mjs";

const LOAD_ROOM = "chat:load";
const LOAD_INTERVAL_MS = 50;

/** Starts the machines with `program`, or else with this version. */
async function startNodes(machines, program) {
  await Promise.all(machines.map((node) => Object.assign(node, { program }).start()));
  for (const node of machines) await node.waitUntilReady();
  await waitUntilReplicated(machines);
}

/** Emits numbers at any of the nodes, each until it is kept. The returned function stops that, and returns the numbers. */
function startLoad(nodes) {
  const kept = [];
  let isRunning = true;
  const isKeptBy = async (node, data) => {
    const response = await node.request("POST", "/api/v1/emit", { room: LOAD_ROOM, event: "note", data, id: `load ${data}` });
    return (await response.json()).kept;
  };
  const loop = (async () => {
    while (isRunning) {
      let attempt = 0;
      await until("the emit is kept", () => isKeptBy(nodes[(attempt += 1) % nodes.length], kept.length).catch(() => false), TIMEOUT_MS, 50);
      kept.push(kept.length);
      await sleep(LOAD_INTERVAL_MS);
    }
  })();
  return async () => {
    isRunning = false;
    await loop;
    return kept;
  };
}

check("two nodes of size 3 are stopped and upgraded, and get their third under load", async (defer) => {
  const machines = createMachines(defer, 3);
  const pair = machines.slice(0, 2);
  configure(machines, { seeds: pair });
  for (const node of machines) node.env.TIDINGS_CLUSTER__REQUIRE_QUORUM = "true";
  for (const node of machines) node.env.TIDINGS_RECOVERY__ENTRIES_PER_ROOM = "100000";
  await startNodes(pair, process.env.TIDINGS_PREVIOUS);
  assert.equal((await pair[0].api("GET", "/cluster/slots")).rosterVersion, 0);
  const session = await makePast(pair[0]);
  const member = await Member.start(defer, pair[0], "load");
  await member.drop();
  await stopAll(pair);
  await startNodes(pair);
  const stopLoad = startLoad(pair);
  await launch(machines[2]);
  await waitForOneCluster(machines);
  const kept = await stopLoad();
  await assertHasPast(machines[2], session);
  assert.equal(await member.connect(), true);
  await until("the client has all events", () => member.received.length >= kept.length, TIMEOUT_MS);
  assert.deepEqual(member.received, kept);
});

check("a single node with a key is upgraded, and grows", async (defer) => {
  const machines = createMachines(defer, 3);
  const [old] = configure([machines[0]], { size: 1 });
  old.program = process.env.TIDINGS_PREVIOUS;
  const session = await makePast(await old.start());
  await old.stop();
  old.program = undefined;
  await launch(...configure(machines));
  await waitForOneCluster(machines);
  await assertHasPast(machines[2], session);
});

await runChecks({ deadlineMs: 180_000 });
