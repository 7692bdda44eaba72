// What an operator does or suffers. An operation begins and ends with all nodes well. It returns
// one of `outcomes.mjs` if the documentation promises that clients recover.
import { HttpBatch, LinkedServer, RedisEmitter } from "./connections.mjs";
import * as faults from "./faults.mjs";
import { MAX_CLUSTER_SIZE, MIN_CLUSTER_SIZE } from "./fleet.mjs";
import * as outages from "./outages.mjs";
import { LOSSLESS } from "./outcomes.mjs";
import { overload } from "./overload.mjs";
import { inParallel, log, sample, sleep } from "./support.mjs";

/** Long enough for the check of health to judge a fault. */
const LONG_FAULT_MS = 11_000;
/** Long enough for a node without a majority to outlast `cluster.grace_period` and open slots. */
const LONG_CUT_OFF_MS = 18_000;
/** Short enough for the links to return within `cluster.grace_period`. */
const MAX_OUTAGE_MS = 6000;
/** Less than the interval at which a node syncs its journal. */
const UNSYNCED_MS = 200;

/** By name: how likely an operation is for a standalone node and for a cluster. */
export const OPERATIONS = {
  grow: { standalone: 8, clustered: 0, run: grow },
  resize: { standalone: 0, clustered: 3, run: resize },
  replace: { standalone: 0, clustered: 2, run: replace },
  channels: { standalone: 1, clustered: 2, run: changeChannels },
  blackout: { standalone: 1, clustered: 2, run: blackout },
  shutdown: { standalone: 0, clustered: 2, run: shutDown },
  kill: { standalone: 1, clustered: 1, run: oneFault(faults.kill, LOSSLESS) },
  power: { standalone: 0, clustered: 1, run: oneFault(faults.losePower) },
  damage: { standalone: 1, clustered: 3, run: oneFault(faults.damageDisk) },
  full: { standalone: 1, clustered: 2, run: oneFault(faults.fillDisk) },
  pause: { standalone: 0, clustered: 1, run: oneFault(faults.pause) },
  partition: { standalone: 0, clustered: 2, run: oneFault(faults.partition) },
  address: { standalone: 0, clustered: 2, run: oneFault(faults.changeAddress) },
  undialable: { standalone: 0, clustered: 2, run: oneFault(faults.blockDials) },
  clock: { standalone: 1, clustered: 2, run: oneFault(faults.stepClock) },
  restore: { standalone: 1, clustered: 1, run: oneFault(faults.loseDiskAndRestore) },
  overlap: { standalone: 0, clustered: 3, run: twoFaults },
  burst: { standalone: 0, clustered: 4, run: burst },
  outage: { standalone: 0, clustered: 4, run: shortOutage },
  overload: { standalone: 0, clustered: 3, isLong: true, run: overload },
  slow: { standalone: 0, clustered: 4, isLong: true, run: outages.slowFailover },
  removal: { standalone: 0, clustered: 3, isLong: true, run: outages.removeDuringOutage },
  quorum: { standalone: 0, clustered: 3, isLong: true, run: outages.loseQuorum },
  stagger: { standalone: 0, clustered: 3, isLong: true, run: outages.staggerStarts },
  stale: { standalone: 0, clustered: 1, isLong: true, run: outages.startStaleNodesFirst },
};

/** Takes a standalone node to a cluster of three. */
async function grow({ fleet, random }) {
  const [first] = fleet.machines;
  // Each start raises the node's epochs.
  for (let count = random.integer(0, 2); count > 0; count -= 1) await fleet.restart(first);
  const added = fleet.add(MIN_CLUSTER_SIZE - 1);
  fleet.isClustered = true;
  if (random.chance(0.5)) {
    log(`  ${first} restarts with [cluster], and then ${added} start`);
    await fleet.drain(first);
    fleet.launch(first);
    await sleep(random.integer(1000, 6000));
    await fleet.start(...added);
    return LOSSLESS;
  }
  const delayMs = random.pick([0, 3000, 12_000]);
  log(`  ${added} start, and ${first} restarts with [cluster] ${delayMs} ms later`);
  fleet.launch(...added);
  await sleep(delayMs);
  await fleet.restart(first);
  await inParallel(added, (machine) => machine.waitUntilReady());
  return LOSSLESS;
}

/** Adds nodes to a cluster of the minimum size, and removes nodes from a larger one. */
async function resize({ fleet, random }) {
  const spare = fleet.machines.length - MIN_CLUSTER_SIZE;
  if (spare === 0) {
    const added = fleet.add(random.integer(1, MAX_CLUSTER_SIZE - MIN_CLUSTER_SIZE));
    log(`  adding ${added}`);
    await fleet.start(...added);
  } else {
    const removed = sample(random, fleet.machines, random.integer(1, spare));
    log(`  removing ${removed}`);
    await fleet.drain(...removed);
    fleet.remove(...removed);
  }
  return LOSSLESS;
}

/** Drains one or two nodes, and only then starts their replacements. */
async function replace({ fleet, random }) {
  const removed = sample(random, fleet.machines, random.integer(1, 2));
  log(`  replacing ${removed}`);
  for (const machine of removed) await fleet.drain(machine);
  fleet.remove(...removed);
  await fleet.start(...fleet.add(removed.length));
  return removed.length === 1 && LOSSLESS;
}

/** Changes the class of a channel in a rolling restart, which stalls halfway. */
async function changeChannels({ fleet, backend, calls, checks, random }) {
  fleet.ordersClass = fleet.ordersClass === "live" ? "recoverable" : "live";
  const stallAt = random.pick(fleet.machines.slice(1));
  log(`  the channel orders becomes ${fleet.ordersClass}`);
  backend.expectNoRecovery("orders");
  for (const machine of fleet.machines) {
    if (machine === stallAt) await checks.expectSteady();
    log(`  ${machine} restarts`);
    const restart = () => fleet.restart(machine);
    // The calls' witness must stay up until they have ended.
    await (machine === fleet.machines.at(-1) ? calls.sendDuring([machine], restart) : restart());
  }
  if (fleet.ordersClass === "recoverable") backend.recoverableChannels.add("orders");
  // A client that connected during the rollout may get `recovered: false` at its next reconnect,
  // which must not count against a later operation.
  await checks.expectSteady();
  const connected = backend.clients.filter((client) => !client.isAway);
  connected.forEach((client) => client.goAway());
  connected.forEach((client) => client.comeOnline());
}

/** Cuts the power of all machines, which lose their last writes. One may return late or never. */
async function blackout({ fleet, checks, random }) {
  const late = fleet.isClustered && random.chance(0.75) ? [random.pick(fleet.machines)] : [];
  const rollbacks = fleet.machines.map((machine) => machine.disk.markJournal());
  await sleep(UNSYNCED_MS);
  await inParallel(fleet.machines, (machine) => machine.cutPower());
  rollbacks.forEach((rollBack) => rollBack());
  checks.excuseUnconfirmedEvents();
  log(`  all lose power, and ${fleet.except(...late)} return`);
  await fleet.start(...fleet.except(...late));
  if (late.length === 0) return;

  await Promise.all([checks.expectSteady({ mayNotKeep: late.length > 1 }), sleep(LONG_FAULT_MS)]);
  const isReplaced = random.chance(0.3);
  log(`  ${late} ${isReplaced ? "is replaced" : "returns"}`);
  if (isReplaced) fleet.remove(...late);
  await fleet.start(...(isReplaced ? fleet.add(1) : late));
}

/** Stops all nodes at once, perhaps with damage to one, and starts them one after the other. */
async function shutDown(context) {
  const { fleet, random } = context;
  const damaged = random.chance(0.7) && random.pick(fleet.machines);
  const stop = (it) => (it === damaged ? faults.damageDisk(context, it) : it.stop());
  await inParallel(fleet.machines, stop);
  for (const machine of sample(random, fleet.machines, fleet.machines.length)) {
    await sleep(random.pick([0, 0, 6000]));
    log(`  ${machine} starts`);
    fleet.launch(machine);
  }
}

/** Emits up to 2 MB at once at one node. */
async function burst({ fleet, backend, publisher, random }) {
  const machine = random.pick(fleet.machines);
  const Connection = random.pick([HttpBatch, LinkedServer, RedisEmitter]);
  const [count, bytes] = random.pick([[1000, 200], [500, 2000], [200, 10_000], [10, 200_000]]);
  log(`  ${Connection.name} emits ${count} events of ${bytes} bytes at ${machine}`);
  const recipients = random.list(count, count, () => random.pick(backend.clients));
  log(`  ${await publisher.burst(Connection, machine, recipients, bytes)} are accepted`);
  return LOSSLESS;
}

/** Cuts a node off for less than the grace period, which must cost no more than its crash. */
async function shortOutage({ fleet, calls, random }) {
  const machine = random.pick(fleet.machines);
  const durationMs = random.integer(500, MAX_OUTAGE_MS);
  log(`  ${machine} is cut off for ${durationMs} ms`);
  await calls.sendDuring([machine], () => fleet.network.disconnect(machine, durationMs));
  return LOSSLESS;
}

function oneFault(fault, outcome) {
  const run = async (context) => {
    await endure(context, [fault]);
    return outcome;
  };
  return Object.assign(run, { isOneFault: true });
}

function twoFaults(context) {
  const { random } = context;
  return endure(context, random.list(2, 2, () => random.pick(Object.values(faults))));
}

/** Gives each fault to another machine, while a backend calls the first. */
function endure(context, chosenFaults) {
  const { fleet, calls, random } = context;
  const machines = sample(random, fleet.machines, chosenFaults.length);
  return calls.sendDuring(machines, () => injectAndRepair(context, chosenFaults, machines));
}

/** Injects the faults, and repairs them after a short or a long time. */
async function injectAndRepair(context, chosenFaults, machines) {
  const { fleet, checks, random } = context;
  const repairs = [];
  for (const [index, machine] of machines.entries()) {
    repairs.push({ machine, repair: await chosenFaults[index](context, machine) });
    await sleep(random.pick([0, 500, 2500]));
  }
  if (random.chance(0.6)) {
    const isMajorityWell = 2 * machines.length < fleet.machines.length;
    const mayNotKeep = machines.length > 1;
    // `require_quorum` refuses the emits that would not be kept.
    const mayRefuse = mayNotKeep && fleet.requiresQuorum;
    const steady = isMajorityWell && !mayRefuse && checks.expectSteady({ mayNotKeep });
    const isCutOff = machines.some((machine) => machine.isCutOff);
    await Promise.all([steady, sleep(isCutOff ? LONG_CUT_OFF_MS : LONG_FAULT_MS)]);
  }
  for (const { machine, repair } of sample(random, repairs, repairs.length)) {
    log(`  ${machine} is repaired`);
    await repair();
    machine.isCutOff = false;
    await sleep(random.pick([0, 1500]));
  }
  await inParallel(machines, (machine) => machine.waitUntilReady());
}
