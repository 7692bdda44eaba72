// Heavy but valid use of one node that has a quarter of a core.
import fs from "node:fs";
import { until } from "../../clients/lib/check.mjs";
import { DirectClient, tryLogin } from "./direct_client.mjs";
import { LOSSLESS } from "./outcomes.mjs";
import { inParallel, log, sleep } from "./support.mjs";

const TIMEOUT_MS = 90_000;
/** A quota of 25 ms in each period of 100 ms, as with `CPUQuota=25%`. */
const [RUN_MS, PAUSE_MS] = [25, 75];

const list = (length, create) => Array.from({ length }, (_, index) => create(index));
const countDeaths = (machines) => machines.flatMap(({ logPath }) => fs.readFileSync(logPath, "utf8").match(/a peer is down/g) ?? []).length;

export async function overload({ fleet, random }) {
  const busy = random.pick(fleet.machines);
  const readers = await inParallel(fleet.except(busy), (machine) => connectReader(machine));
  const deathsBefore = countDeaths(fleet.machines);
  log(`  ${busy} gets imports, large batches and a reconnect storm with a quarter of a core`);
  const auth = await createSession(busy, "storm");
  const loads = () => [runImport(busy), sendLargeBatches(busy), inParallel(list(200, () => auth), () => tryLogin(busy, auth))];
  const [accepted] = await withQuota(busy, () => Promise.all(loads()));
  log(`  ${accepted.length} live events are accepted`);
  if (accepted.length === 0) throw new Error("no live event was accepted");
  if (countDeaths(fleet.machines) > deathsBefore) throw new Error("a healthy node was declared dead");
  for (const reader of readers) {
    const countMissing = () => accepted.filter((id) => !reader.received.has(id)).length;
    await until(() => `${reader.name} lacks ${countMissing()} live events`, () => countMissing() === 0, TIMEOUT_MS, 200);
    reader.socket.close();
  }
  return LOSSLESS;
}

async function createSession(machine, userId) {
  const { code, body } = await machine.request("/api/v1/sessions", { userId });
  if (!body.sessionID) throw new Error(`${machine} answered a new session with ${code}`);
  return { userId, sessionID: body.sessionID };
}

async function connectReader(machine) {
  const reader = new DirectClient(machine, await createSession(machine, `reader-${machine}`));
  await until(`${reader.name} subscribes`, () => reader.trySubscribe("lobby", "import"), TIMEOUT_MS, 200);
  return reader;
}

async function withQuota(machine, work) {
  let isDone = false;
  const result = work().finally(() => (isDone = true));
  for (; !isDone; await sleep(RUN_MS)) {
    machine.signal("SIGSTOP");
    await sleep(PAUSE_MS);
    machine.signal("SIGCONT");
  }
  return result;
}

/** Sends more than a peer's queue holds, and returns the ids of the accepted events. */
async function runImport(machine) {
  const padding = "x".repeat(8000);
  const accepted = await inParallel(list(30, (batch) => list(100, (row) => `${batch}/${row}`)), async (ids) => {
    const emits = ids.map((id) => ({ room: "lobby:import", event: "post", args: [id, padding] }));
    const { body } = await machine.request("/api/v1/emit/batch", emits, TIMEOUT_MS);
    return ids.filter((_, index) => body.results && !body.results[index].error);
  });
  return accepted.flat();
}

function sendLargeBatches(machine) {
  const emits = list(50, (group) => ({ users: list(1000, (user) => `${group}-${user}`), event: "news" }));
  return inParallel([emits, emits], (body) => machine.request("/api/v1/emit/batch", body, TIMEOUT_MS));
}
