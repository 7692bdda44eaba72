// One run of the chaos test, started by `run`. The seed determines the operations and their
// parameters, but not the timing of the processes.
import fs from "node:fs";
import { hasLargeMachines } from "../../clients/lib/cores.mjs";
import { Random } from "../../clients/lib/random.mjs";
import { idInSlot } from "../../clients/lib/age.mjs";
import { ARCHIVE_SLOTS, copyStore } from "../../clients/lib/archive.mjs";
import { Backend } from "./backend.mjs";
import { Calls } from "./calls.mjs";
import { Checks } from "./checks.mjs";
import { Fleet, MIN_CLUSTER_SIZE } from "./fleet.mjs";
import { Network } from "./network.mjs";
import { OldEvents } from "./old_events.mjs";
import { OPERATIONS } from "./operations.mjs";
import { HISTORY_KEPT, LOSSLESS } from "./outcomes.mjs";
import { Publisher } from "./publisher.mjs";
import { log, now, sample, sleep } from "./support.mjs";
import { Workers } from "./workers.mjs";

const USER_COUNT = 24;
/** The other users show losses that a `recovered: false` for a published event would hide. */
const PUBLISHER_USER_COUNT = USER_COUNT / 2;

const { seed, program, emulator, seconds, operations, dir, oldStore } = JSON.parse(process.argv[2]);
const random = new Random(seed);
// The load balancer has a source of its own, because its number of draws depends on timing.
const fleet = new Fleet(program, dir, new Random(-seed), new Network(emulator, seed));
if (hasLargeMachines(seed)) fleet.useLargeMachines(new Random(seed << 16));
const backend = new Backend(fleet);
const publisher = new Publisher(fleet);
const workers = new Workers(backend.clients, fleet);
const checks = new Checks(fleet, backend, publisher);
const calls = new Calls(fleet, backend, checks);
const oldEvents = oldStore && new OldEvents(fleet, checks);

const sumOfClients = (field, clients = backend.clients) => clients.reduce((sum, it) => sum + it[field], 0);
const countResets = () => sumOfClients("failedRecoveries", backend.clients.slice(PUBLISHER_USER_COUNT));
const isPossible = (shape) => operations.some((name) => OPERATIONS[name][shape] > 0);

/** Returns a user's id. In an old seed, every other user's rooms are in a slot that has forgotten rooms. */
function userId(number) {
  const id = `u${seed}-${number}`;
  return oldStore && number % 2 === 0 ? idInSlot(ARCHIVE_SLOTS[number / 2], id) : id;
}

async function setUp() {
  const shape = random.pick(["standalone", "clustered"].filter(isPossible));
  fleet.isClustered = shape === "clustered";
  fleet.requiresQuorum = seed % 2 === 0;
  // With the default heartbeat, a connection can survive a pause of this length.
  if (seed % 4 >= 2) fleet.pingTimeout = "45s";
  fleet.addressCount = random.pick([1, 1, 2]);
  const machines = fleet.add(fleet.isClustered ? MIN_CLUSTER_SIZE + random.pick([0, 0, 1, 2]) : 1);
  log(`seed ${seed} begins with ${machines}; addresses per node: ${fleet.addressCount}`);
  log(`  require_quorum is ${fleet.requiresQuorum}, and ping_timeout ${fleet.pingTimeout}`);
  fleet.network.drawProfile(random);
  if (oldStore) {
    log(`  ${machines[0]} has an old store`);
    copyStore(oldStore, machines[0].disk.dataDir);
  }
  await fleet.start(...machines);
  await checks.waitUntilReplicated();
  await oldEvents?.audit({ mayLose: false });
  checks.expectNoViolation();
  for (let user = 0; user < USER_COUNT; user += 1) await backend.addUser(userId(user));
  publisher.start(backend.clients.slice(0, PUBLISHER_USER_COUNT));
  await checks.expectSteady();
}

/** Returns the name of the next operation, if any is possible. */
function drawOperation() {
  const shape = fleet.isClustered ? "clustered" : "standalone";
  const choices = operations.map((name) => [OPERATIONS[name][shape], () => name]);
  return isPossible(shape) && random.weighted(...choices);
}

/** Runs an operation while half of the clients are away. Some return in the middle of it. */
async function runOperation(name) {
  log(name);
  const startedAt = now();
  if (random.chance(0.5)) fleet.network.drawProfile(random);
  await oldEvents?.deleteOne(random);
  const failedBefore = sumOfClients("failedRecoveries");
  const resetsBefore = countResets();
  const away = sample(random, backend.clients, USER_COUNT / 2);
  away.forEach((client) => client.goAway());
  const returnEarly = (it) => setTimeout(() => it.comeOnline(), random.integer(2000, 12_000));
  const timers = away.slice(0, away.length / 3).map(returnEarly);
  await sleep(random.integer(1500, 2000));

  const outcome = await OPERATIONS[name].run({ fleet, backend, publisher, workers, calls, checks, random });

  // The others return last, so that they read from the repaired nodes too.
  await Promise.all([checks.expectSteady(), checks.waitUntilReplicated(), calls.audit()]);
  timers.forEach(clearTimeout);
  away.forEach((client) => client.comeOnline());
  await checks.expectNoSilentLoss();
  await checks.waitUntilReplicated();
  await checks.expectConverged(startedAt);
  if (outcome === LOSSLESS) checks.expectNoConvergenceAlert(startedAt);
  const isSurvivable = fleet.isClustered ? OPERATIONS[name].run.isOneFault : name === "blackout";
  await oldEvents?.audit({ mayLose: !outcome && !isSurvivable, isLossKnown: name === "restore" });
  fleet.machines.forEach((machine) => (machine.mayExit = false));

  const failed = sumOfClients("failedRecoveries") - failedBefore;
  if (failed > 0) log(`  ${failed} times recovered: false`);
  if (failed > 0 && outcome === LOSSLESS) throw new Error("all clients should have recovered");
  if (countResets() > resetsBefore && outcome === HISTORY_KEPT) checks.report("the outage should have reset no history");
  checks.expectNoViolation();
}

// Exiting ends the nodes too, because this is the first process of its namespace.
process.on("SIGINT", () => process.exit(130));
process.on("uncaughtException", (error) => {
  log(`FAILED: ${error.constructor === Error ? error.message : error.stack}`);
  for (const machine of fleet.machines) log(`  health of ${machine}: ${machine.health}`);
  for (const { name, timeline } of [...backend.clients, ...backend.directClients]) {
    fs.writeFileSync(`${dir}/${name}.log`, `${timeline.join("\n")}\n`);
  }
  process.exit(1);
});

await setUp();
// The run goes on after a false report of health, so that the other checks can name the cause.
let falseHealth;
setInterval(() => {
  if (!falseHealth && (falseHealth = checks.findFalseHealth())) log(`FAILED: ${falseHealth}`);
}, 1000);
const deadline = now() + seconds * 1000;
for (let name; now() < deadline && (name = drawOperation()); ) await runOperation(name);
await Promise.all([checks.expectSteady(), checks.expectConverged(now())]);
if (falseHealth) throw new Error(falseHealth);
const accepted = backend.requests.filter(({ code }) => code === 202).length;
const published = publisher.events.filter(({ acceptedAt }) => acceptedAt).length;
log(`${accepted} events with retries, ${published} without, ${sumOfClients("recoveries")} recoveries`);
process.exit(0);
