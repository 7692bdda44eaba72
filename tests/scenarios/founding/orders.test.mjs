// Machines with the same settings start in any order. They are empty, wiped, cloned, restored, or have run alone.
// needs: nodes=6
import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { resolve } from "node:path";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { TIMEOUT_MS, waitForDeadPeers } from "../outages/support.mjs";
import {
  assertHasPast, assertLossIsAnnounced, assertWaits, clone, configure, createMachines, erase, launch, makePast, readNotes, ROOMS, runOk,
  stopAll, waitForOneCluster,
} from "./machines.mjs";

const SILENT_SEED = /waiting until every seed answers/;
const OTHER_CLUSTER = /holds another cluster's data.*sessions: \d.*sessions: \d.*tidings cluster reset/;

/** Returns three machines, of which the first has run alone and has a past. */
async function runAlone(defer) {
  const machines = createMachines(defer, 3);
  return { machines, session: await makePast(await machines[0].start()) };
}

async function foundCluster(defer) {
  const machines = configure(createMachines(defer, 3));
  await launch(...machines);
  await waitForOneCluster(machines);
  return { machines, session: await makePast(machines[0]) };
}

async function resetAndStart(node) {
  await node.stop();
  const { copy } = JSON.parse(await runOk(node, ["cluster", "reset", "--json"]));
  assert.ok(existsSync(resolve(node.home, copy, "roster")));
  await launch(node);
}

check("empty machines wait for the last one, and say so everywhere", async (defer) => {
  const machines = configure(createMachines(defer, 3));
  await launch(machines[2], machines[0]);
  await assertWaits(machines[0], SILENT_SEED);
  assert.match((await machines[0].run(["cluster", "status"])).stdout, SILENT_SEED);
  assert.match((await machines[0].run(["doctor"])).stdout, SILENT_SEED);
  assert.match(await (await machines[0].request("GET", "/api/health/detailed")).text(), SILENT_SEED);
  await launch(machines[1]);
  await waitForOneCluster(machines);
  assert.deepEqual(await readNotes(machines[1], ROOMS[0]), { notes: [], trimmed: false });
});

check("empty machines found nothing without cluster.size, or below it", async (defer) => {
  const [unsized, few] = [configure(createMachines(defer, 2), { size: 0 }), configure(createMachines(defer, 2))];
  await launch(...unsized, ...few);
  await assertWaits(unsized[0], /set cluster\.size/);
  await assertWaits(few[0], /2 of 3 nodes/);
  await assertWaits(few[1], /waiting for node-0 to found/);
});

check("a node grows, and restarts after the new ones, which are clones of an unused machine", async (defer) => {
  const { machines, session } = await runAlone(defer);
  const [old, ...added] = machines;
  await (await added[0].start()).restart();
  await added[0].stop();
  clone(...added);
  configure(machines);
  await launch(...added);
  await assertWaits(added[0], SILENT_SEED);
  await old.restart();
  await waitForOneCluster(machines);
  await assertHasPast(added[1], session);
  for (const node of added) assert.doesNotMatch(node.log, /under a new identity/);
});

check("a node grows, and restarts before the new ones", async (defer) => {
  const { machines, session } = await runAlone(defer);
  const [old, ...added] = configure(machines);
  await old.stop();
  await launch(old);
  await assertWaits(old, /no answer/);
  await launch(added[1]);
  await assertWaits(added[1], SILENT_SEED);
  await launch(added[0]);
  await waitForOneCluster(machines);
  await assertHasPast(added[0], session);
});

for (const hasKey of [false, true]) {
  check(`clones of a node ${hasKey ? "with" : "without"} a cluster key stay apart until they are reset`, async (defer) => {
    const machines = createMachines(defer, 3);
    const [old, ...clones] = machines;
    if (hasKey) configure([old], { size: 1 });
    const session = await makePast(await old.start());
    await old.stop();
    for (const node of clones) clone(old, node);
    await makePast(await old.start(), "later");
    await old.stop();
    configure(machines);
    await launch(...clones);
    await launch(old);
    for (const node of machines) await assertWaits(node, OTHER_CLUSTER);
    for (const node of machines) assert.doesNotMatch(node.log, /history: 0 bytes/);
    await Promise.all(clones.map(resetAndStart));
    await waitForOneCluster(machines);
    await assertHasPast(clones[0], session, ["before", "later"]);
  });
}

check("a machine that was tried out brings no key into a cluster", async (defer) => {
  const { machines, session } = await foundCluster(defer);
  const [trial] = createMachines(defer, 1);
  await trial.start();
  const [key] = (await runOk(trial, ["key", "create", "test", "--scope", "emit"])).match(/tk_\S+/);
  await trial.stop();
  configure([...machines, trial], { seeds: machines });
  await launch(trial);
  await assertWaits(trial, OTHER_CLUSTER);
  assert.match(machines[0].log, OTHER_CLUSTER);
  assert.match((await machines[0].run(["cluster", "status"])).stdout, OTHER_CLUSTER);
  assert.match((await machines[0].run(["doctor"])).stdout, OTHER_CLUSTER);
  assert.notEqual((await trial.run(["cluster", "reset"])).code, 0, "a running node was reset");

  await resetAndStart(trial);
  await waitForOneCluster([...machines, trial]);
  await assertHasPast(trial, session);
  const request = { method: "POST", headers: { authorization: `Bearer ${key}` }, body: '{"room":"live","event":"note"}' };
  assert.equal((await fetch(`${machines[0].privateUrl}/api/v1/emit`, request)).status, 401);
});

check("an empty machine that meets a trial first waits for the real node", async (defer) => {
  const { machines, session } = await runAlone(defer);
  const [old, trial, empty] = machines;
  await (await trial.start()).session("tester");
  await trial.stop();
  configure(machines);
  await launch(trial, empty);
  await assertWaits(empty, SILENT_SEED);
  await old.stop();
  await launch(old);
  await assertWaits(empty, /node-0, node-1 hold the data of different clusters/);
  await resetAndStart(trial);
  await waitForOneCluster(machines);
  await assertHasPast(empty, session);
});

check("two wiped machines wait for the third, and go on once their former ids are forgotten", async (defer) => {
  const { machines, session } = await foundCluster(defer);
  const [kept, ...wiped] = machines;
  const formerIds = await Promise.all(wiped.map(async (node) => (await node.api("GET", "/cluster/slots")).node));
  await stopAll(machines, "SIGKILL");
  wiped.forEach(erase);
  await launch(...wiped);
  await assertWaits(wiped[0], SILENT_SEED);
  await launch(kept);
  for (const id of formerIds) await runOk(kept, ["cluster", "forget", id]);
  await waitForOneCluster(machines);
  assert.ok((await assertLossIsAnnounced(wiped[0])) < ROOMS.length);
  assert.equal((await wiped[1].api("GET", `/sessions/${session.sessionID}`)).userId, "ann");
});

check("three more machines start before the stopped cluster", async (defer) => {
  const { machines, session } = await foundCluster(defer);
  await stopAll(machines, "SIGKILL");
  const added = createMachines(defer, 3);
  configure([...machines, ...added]);
  await launch(...added);
  await assertWaits(added[0], SILENT_SEED);
  for (const node of machines) await launch(node);
  await waitForOneCluster([...machines, ...added]);
  await assertHasPast(added[2], session);
});

for (const isClustered of [false, true]) {
  check(`a backup that is restored to ${isClustered ? "one of three empty machines" : "a single node"} has no complete history`, async (defer) => {
    const { machines, session } = await runAlone(defer);
    const restored = machines[2];
    const backup = resolve(machines[0].home, "today.backup");
    await runOk(machines[0], ["backup", backup]);
    await machines[0].stop();
    erase(machines[0]);
    await runOk(restored, ["restore", backup]);
    if (isClustered) {
      await launch(...configure(machines));
      await waitForOneCluster(machines);
    } else {
      await restored.start();
    }
    const reader = isClustered ? machines[0] : restored;
    assert.equal(await assertLossIsAnnounced(reader), ROOMS.length);
    assert.equal((await reader.api("GET", `/sessions/${session.sessionID}`)).userId, "ann");
  });
}

check("a backup brings no session into another cluster", async (defer) => {
  const [{ machines }, { machines: [other, restored], session }] = await Promise.all([foundCluster(defer), runAlone(defer)]);
  const backup = resolve(other.home, "today.backup");
  await runOk(other, ["backup", backup]);
  await runOk(restored, ["restore", backup]);
  configure([...machines, restored], { seeds: machines });
  await launch(restored);
  await assertWaits(restored, /come from a backup.*tidings cluster reset/);
  assert.equal((await machines[0].request("GET", `/api/v1/sessions/${session.sessionID}`)).status, 404);
});

check("a key that is created at a waiting node survives its restart, and reaches its cluster", async (defer) => {
  const { machines } = await foundCluster(defer);
  const [added, absent] = createMachines(defer, 2);
  configure([...machines, added], { seeds: [absent] });
  await launch(added);
  await assertWaits(added, SILENT_SEED);
  const [key] = (await added.run(["key", "create", "app", "--scope", "read"])).stdout.match(/tk_\S+/);
  await added.stop();
  configure([...machines, added], { seeds: machines });
  await launch(added);
  await waitForOneCluster([...machines, added]);
  const read = () => fetch(`${machines[0].privateUrl}/api/v1/rooms`, { headers: { authorization: `Bearer ${key}` } });
  await until("the key works", async () => (await read()).ok, TIMEOUT_MS, 500);
});

check("machines with the same name say so", async (defer) => {
  const machines = configure(createMachines(defer, 2), { size: 2 });
  machines[1].env.TIDINGS_NODE__NAME = "node-0";
  await launch(...machines);
  await assertWaits(machines[1], /give each node its own node\.name/);
});

check("by default, the last survivor of three accepts no recoverable event", async (defer) => {
  const machines = configure(createMachines(defer, 3));
  for (const node of machines) node.env.TIDINGS_CLUSTER__GRACE_PERIOD = "0s";
  await launch(...machines);
  await waitForOneCluster(machines);
  const [survivor, ...others] = machines;
  await stopAll(others, "SIGKILL");
  await waitForDeadPeers(survivor, 2);
  const ownsAllSlots = async () => (await survivor.api("GET", "/cluster/slots")).figures.ownedSlots === 256;
  await until("the survivor owns all slots", ownsAllSlots, TIMEOUT_MS, 100);
  assert.equal((await survivor.request("POST", "/api/v1/emit", { room: ROOMS[0], event: "note" })).status, 503);
});

check("a node that joined late opens all slots alone, and displaces no history", async (defer) => {
  const { machines, session } = await runAlone(defer);
  const [first, second, late] = configure(machines, { seeds: machines.slice(0, 2) });
  await first.stop();
  for (const node of machines) node.env.TIDINGS_CLUSTER__GRACE_PERIOD = "0s";
  await launch(first, second);
  await waitForOneCluster([first, second]);
  await launch(late);
  await waitForOneCluster(machines);
  await stopAll([first, second], "SIGKILL");
  const ownsAllSlots = async () => (await late.api("GET", "/cluster/slots")).figures.ownedSlots === 256;
  await until("the late node owns all slots", ownsAllSlots, TIMEOUT_MS, 100);
  await launch(first, second);
  await waitForOneCluster(machines);
  await assertHasPast(late, session);
});

await runChecks({ deadlineMs: 120_000 });
