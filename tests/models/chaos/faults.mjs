// What goes wrong with one machine. Each function injects a fault and returns its repair.
import { DAMAGE } from "./disk.mjs";
import { log, sleep } from "./support.mjs";

/** The clock skew that the cluster's certificates tolerate. */
const MAX_SKEW_SECONDS = 3600;

export async function kill({ fleet }, machine) {
  log(`  ${machine} is killed`);
  await machine.stop("SIGKILL");
  return () => fleet.launch(machine);
}

export async function losePower({ fleet, checks }, machine) {
  log(`  ${machine} loses power`);
  await machine.cutPower();
  checks.excuseUnconfirmedEvents();
  return () => fleet.launch(machine);
}

export function pause(_, machine) {
  log(`  ${machine} is paused`);
  machine.signal("SIGSTOP");
  return () => machine.signal("SIGCONT");
}

export async function partition({ fleet, random }, machine) {
  const others = fleet.except(machine);
  const peers = random.chance(0.75) ? others : [random.pick(others)];
  log(`  ${machine} cannot reach ${peers}`);
  // A single broken link is relayed around.
  machine.isCutOff = peers === others;
  return fleet.cutLinks(machine, peers);
}

/** Gives a running node's machine another address. The node advertises it only after a restart. */
export function changeAddress({ fleet }, machine) {
  machine.addresses[0] = machine.newAddress();
  log(`  ${machine} gets the address ${machine.addresses[0]}`);
  machine.isCutOff = true;
  fleet.network.setAddresses(machine, machine.addresses);
  return async () => {
    await machine.stop();
    fleet.launch(machine);
  };
}

/** Puts a machine behind address translation, so that only its own connections work. */
export function blockDials({ fleet }, machine) {
  log(`  ${machine} can dial, but cannot be dialed`);
  machine.isCutOff = true;
  fleet.network.setAddresses(machine, machine.addresses.map(() => machine.newAddress()));
  return () => fleet.network.setAddresses(machine, machine.addresses);
}

export async function fillDisk({ random }, machine) {
  const freeMiB = random.pick([0, 8, 40]);
  log(`  ${machine} has ${freeMiB} MiB of disk space left`);
  // Storage fails if a write does, and the node then exits once the disk works again.
  machine.mayExit = freeMiB === 0;
  await machine.disk.fill(freeMiB << 20);
  return () => machine.disk.free();
}

export async function damageDisk({ fleet, backend, checks, random }, machine) {
  const kind = random.pick(Object.keys(DAMAGE));
  // After a crash, only another replica can tell that a journal's end is missing.
  const signal = fleet.isClustered ? random.pick(["SIGTERM", "SIGKILL"]) : "SIGTERM";
  log(`  ${machine} gets ${signal}, and its journal ${kind}`);
  // Damage to events that no client still needs would go unnoticed.
  const missed = backend.clients
    .filter((client) => client.isAway)
    .flatMap((it) => it.subscriptions.get("trades")?.emitted.at(-3)?.payload ?? []);
  await machine.stop(signal);
  machine.disk.damageJournal(kind, missed);
  // The damage may destroy what a clean stop has recorded about uncommitted events.
  machine.boot.hasCrashed = true;
  checks.excuseUnconfirmedEvents();
  return () => fleet.launch(machine);
}

export async function stepClock({ fleet, random }, machine) {
  const seconds = random.pick([-1, 1]) * random.pick([5, 900, 2 * MAX_SKEW_SECONDS]);
  const isAtBoot = random.chance(0.4);
  log(`  the clock of ${machine} is off by ${seconds} s${isAtBoot ? " at boot" : ""}`);
  machine.isCutOff = fleet.isClustered && Math.abs(seconds) > MAX_SKEW_SECONDS;
  if (isAtBoot) await machine.stop();
  machine.setClockOffset(seconds);
  if (isAtBoot) fleet.launch(machine);
  return () => machine.setClockOffset(0);
}

export async function loseDiskAndRestore({ fleet, checks }, machine) {
  log(`  ${machine} is backed up, and then loses its disk`);
  await machine.backUp();
  await sleep(1500);
  await machine.stop("SIGKILL");
  checks.excuseUnconfirmedEvents();
  return async () => {
    await machine.restore();
    fleet.launch(machine);
  };
}
