// The long operations: slow failovers, and outages that end on either side of a node's timeouts.
import { tryLogin } from "./direct_client.mjs";
import * as faults from "./faults.mjs";
import { MAX_CLUSTER_SIZE, MIN_CLUSTER_SIZE, PLAIN_NAMESPACE } from "./fleet.mjs";
import { HISTORY_KEPT } from "./outcomes.mjs";
import { LIVE_CHANNEL, RECOVERABLE_CHANNEL, SharedRoom } from "./shared_room.mjs";
import { inParallel, log, now, sample, sleep } from "./support.mjs";

/** Time for which a restarted node, and with `require_quorum` the history, waits for a quorum. */
const QUORUM_WAIT_MS = 45_000;
/** Around the detection of a dead node (2 s), `cluster.grace_period` (10 s more) and that wait. */
const OUTAGES_MS = [1000, 4000, 9000, 15_000, 25_000, 38_000, 50_000, 60_000];
/** Time after which even a busy node has declared its silent peers dead. */
const DETECTION_MS = 6000;
/** Time that a busy machine may need to start a node. */
const STARTUP_MS = 10_000;
const SYNC_DELAYS_MS = [300, 800, 1200, 1600, 2000];
const CHANNELS = [RECOVERABLE_CHANNEL, LIVE_CHANNEL];

/** Kills a node beside slow disks. They recover in the middle of the failover, or only after it. */
export async function slowFailover(context) {
  const { fleet, workers, checks, random } = context;
  const [victim, ...survivors] = sample(random, fleet.machines, fleet.machines.length);
  const slow = survivors.slice(0, random.pick([1, survivors.length]));
  const delayMs = random.pick(SYNC_DELAYS_MS);
  const slowMs = random.chance(0.4) && random.integer(6000, 10_000);
  log(`  a sync takes ${delayMs} ms on ${slow}, ${slowMs ? `for ${slowMs} ms` : "throughout the failover"}`);
  await workers.emitDuring(random.pick(survivors), async () => {
    slow.forEach(({ disk }) => disk.setSyncDelay(delayMs));
    await faults.kill(context, victim);
    await (slowMs ? sleep(slowMs) : checks.expectFailoverToEnd());
    slow.forEach(({ disk }) => disk.setSyncDelay(0));
  });
  await checks.expectSteady();
  await fleet.start(victim);
}

/** Removes users from rooms while their node is paused or cut off. Some are let in again. */
export async function removeDuringOutage(context) {
  const { fleet, workers, calls, checks, random } = context;
  const [absent, present] = sample(random, fleet.machines, 2);
  const durationMs = random.pick(OUTAGES_MS);
  const removeAfterMs = random.integer(0, durationMs * 0.6);
  const rooms = CHANNELS.map((channel) => new SharedRoom(context, channel, present));
  const removals = await inParallel(rooms, (room) => prepareRemoval(room, absent));
  log(`  ${present} removes users ${removeAfterMs} ms into an outage of ${durationMs} ms`);
  const endureOutage = async () => {
    const repair = await random.pick([faults.pause, cutOff])(context, absent);
    const repaired = sleep(durationMs).then(repair);
    await sleep(removeAfterMs);
    await inParallel(removals, (remove) => remove(repaired));
  };
  await workers.emitDuring(present, () => calls.sendDuring([absent], endureOutage));
  await checks.expectSteady();
  await inParallel(rooms, (room) => room.auditAndClose());
}

/** Connects a room's members to a node. Returns a function that removes and readmits them. */
async function prepareRemoval(room, machine) {
  const addMembers = (...roles) => inParallel(roles, (role) => room.addMember(role, machine));
  const [removed, early, late, reloaded, invited] = await addMembers("removed", "early", "late", "reloaded", "invited", "bystander");
  return async (repaired) => {
    await room.confirm("leave", [removed, early, late, reloaded, invited]);
    room.forbidLaterEvents(removed);
    await Promise.all([
      room.confirm("join", [invited]),
      // The node may not know of the removal yet, and then takes these for repeated subscriptions.
      room.subscribe(early),
      repaired.then(() => room.subscribe(late)),
      room.subscribeOnNewConnection(reloaded),
    ]);
  };
}

/** Leaves one node without a quorum. It must stay ready, serve new clients without recovery, and remove users. */
export async function loseQuorum(context) {
  const { fleet, backend, checks, random } = context;
  const [survivor, ...missing] = sample(random, fleet.machines, fleet.machines.length);
  const durationMs = random.pick(OUTAGES_MS);
  const fault = random.pick([faults.kill, faults.pause, cutOff]);
  const room = new SharedRoom(context, random.pick(CHANNELS), survivor);
  const [local, remote, , newcomer] = await Promise.all([
    room.addMember("local", survivor),
    room.addMember("remote", missing[0]),
    room.addMember("bystander", survivor),
    backend.createSession("newcomer", survivor),
  ]);
  log(`  ${survivor} has no quorum for ${durationMs} ms`);
  const startedAt = now();
  const repairs = await inParallel(missing, (machine) => fault(context, machine));
  const elapsed = sleep(durationMs);
  const isDetected = durationMs > DETECTION_MS;
  if (isDetected) {
    await sleep(random.integer(DETECTION_MS, durationMs - 2000));
    const { code, unreachable } = await room.send("leave", [local, remote]);
    room.forbidLaterEvents(local);
    if (code !== 202 || unreachable.length !== missing.length) {
      checks.report(`without ${missing}, a removal got ${code} with unreachable: [${unreachable}]`);
    }
    await expectLogin(checks, survivor, newcomer);
  }
  await elapsed;
  await inParallel(repairs, (repair) => repair());
  await inParallel(missing, (machine) => machine.waitUntilReady());
  const outcome = outcomeOfQuorumOutage(fleet, startedAt);
  await checks.expectSteady();
  expectToStayReady(checks, survivor, startedAt);
  // The removal was stored but not confirmed, so it binds the others only once they have caught up.
  await checks.waitUntilReplicated();
  if (isDetected) room.forbidLaterEvents(remote);
  await room.auditAndClose();
  return outcome;
}

/** Stops all nodes at once. One starts before the others, or all start but cannot find each other. */
export async function staggerStarts(context) {
  const { fleet, checks, random } = context;
  const signal = random.pick(["SIGTERM", "SIGKILL"]);
  const durationMs = random.pick(OUTAGES_MS);
  const early = random.chance(0.3) ? fleet.machines : [random.pick(fleet.machines)];
  log(`  all get ${signal}; alone for ${durationMs} ms after the start: ${early}`);
  const stoppedAt = now();
  await inParallel(fleet.machines, (machine) => machine.stop(signal));
  const repairs = await inParallel(early.slice(1), (machine) => cutOff(context, machine));
  await inParallel(early, (machine) => machine.probe());
  const launchedAt = now();
  fleet.launch(...early);
  await sleep(durationMs);
  early.forEach((machine) => expectWaitForQuorum(checks, machine, launchedAt));
  await inParallel(repairs, (repair) => repair());
  fleet.launch(...fleet.except(...early));
  await inParallel(fleet.machines, (machine) => machine.waitUntilReady());
  early.forEach((machine) => expectToStayReady(checks, machine, launchedAt));
  return outcomeOfQuorumOutage(fleet, stoppedAt);
}

/** Starts nodes that have left the roster before its members. They have missed a login. */
export async function startStaleNodesFirst({ fleet, backend, checks, random }) {
  await fleet.start(...fleet.add(MAX_CLUSTER_SIZE - fleet.machines.length));
  const known = await backend.createSession("known");
  await checks.waitUntilReplicated();
  // They are a majority of `cluster.size`, but not of the roster.
  const stale = sample(random, fleet.machines, MAX_CLUSTER_SIZE - MIN_CLUSTER_SIZE);
  const members = fleet.except(...stale);
  const durationMs = random.pick([15_000, 60_000]);
  log(`  ${stale} leave, the others stop, and the former start ${durationMs} ms earlier`);
  for (const machine of stale) await fleet.drain(machine);
  const missed = await backend.createSession("missed", members[0]);
  await inParallel(members, (machine) => machine.stop());
  fleet.launch(...stale);
  const deadline = now() + durationMs;
  await inParallel(stale, async (machine) => {
    for (; now() < deadline; await sleep(1000)) {
      const outcome = await tryLogin(machine, missed);
      if (outcome === "invalid_session") checks.report(`${machine} called a valid session invalid`);
    }
    if (machine.isReady) await expectLogin(checks, machine, known);
  });
  fleet.launch(...members);
  await inParallel(fleet.machines, (machine) => machine.waitUntilReady());
}

function cutOff({ fleet }, machine) {
  log(`  ${machine} is cut off`);
  return fleet.cutLinks(machine, fleet.except(machine));
}

/** Returns what is promised after an outage of the quorum that has just ended. */
function outcomeOfQuorumOutage(fleet, startedAt) {
  const durationMs = Math.round(now() - startedAt);
  log(`  all are back after ${durationMs} ms`);
  return fleet.requiresQuorum && durationMs < QUORUM_WAIT_MS && HISTORY_KEPT;
}

async function expectLogin(checks, machine, auth) {
  const outcome = await tryLogin(machine, auth, PLAIN_NAMESPACE);
  if (outcome !== "connected") checks.report(`${machine} answered a known session with ${outcome}`);
}

const findFirstReadyProbe = ({ probes }, since) => probes.find(({ at, code }) => at > since && code === 200);

/** Judges a node that has been alone since its start. */
function expectWaitForQuorum(checks, machine, launchedAt) {
  const ready = findFirstReadyProbe(machine, launchedAt);
  const waitedMs = Math.round((ready?.at ?? now()) - launchedAt);
  if (ready && waitedMs < QUORUM_WAIT_MS) checks.report(`${machine} was ready without a quorum after ${waitedMs} ms`);
  if (waitedMs > QUORUM_WAIT_MS + STARTUP_MS) checks.report(`${machine} was not ready for ${waitedMs} ms`);
}

function expectToStayReady(checks, machine, since) {
  const readyAt = findFirstReadyProbe(machine, since)?.at ?? since;
  const unready = machine.probes.find(
    ({ sentAt, code, reasons }) => sentAt > readyAt && code === 503 && !reasons.includes("withdrawn"),
  );
  if (unready) checks.report(`${machine} turned unready: ${unready.status} ${unready.reasons}`);
}
