// One seed: pages act at random while the backend publishes, and must then agree with it.
import assert from "node:assert/strict";
import { Random } from "../../clients/lib/random.mjs";
import { sleep, until } from "../../clients/lib/check.mjs";
import { Backend, CHANNELS, IDS, roomNames, ROOMS } from "./backend.mjs";
import { Network } from "./network.mjs";
import { Page } from "./page.mjs";
import { QuotaModel } from "./quota.mjs";

const USERS = ["ann", "bob", "cy", "dee"];
const PAUSES_MS = [0, 0, 10, 80, 160, 400];
const MAX_MOUNTED = 10;
// Below the default `max_entries`, so that the history stays complete however slow the machine is.
const MAX_EVENTS_PER_ROOM = 300;
// A page may have to wait for the next minute of its rate limit.
const SETTLE_TIMEOUT_MS = 100_000;

/** Runs `steps` actions on each page. Odd seeds have one node, and even seeds three. */
export async function runScenario(defer, seed, steps, log) {
  const random = new Random(seed);
  // Each concurrent task has its own source, so that timing does not change its choices.
  const fork = () => new Random(random.integer(1, 2 ** 30));
  const backend = await new Backend().start(defer, seed % 2 ? 1 : 3);
  const publishTo = (rooms) => Promise.all(rooms.map((room) => backend.publish(room)));
  for (let round = 0; round < 3; round++) await publishTo(ROOMS);

  const pages = [];
  for (const user of USERS) {
    const routes = fork();
    const network = await new Network().listen(defer, () => routes.pick(backend.readyNodes));
    pages.push(new Page(user, backend, network, log));
    defer(pages.at(-1).client.close);
  }
  const browseAll = () => Promise.all(pages.map((page) => browse(page, fork(), steps / 3, log)));
  const agree = () => settle(pages, () => findDifferences(backend, pages));

  await publishDuring(backend, fork(), browseAll());
  await agree();

  const signal = random.pick(["SIGKILL", "SIGTERM"]);
  const restart = sleep(random.integer(0, 1000)).then(() => {
    log("restart", signal);
    return backend.restart(signal);
  });
  await publishDuring(backend, fork(), Promise.all([browseAll(), restart]));
  // Last values are only in memory.
  await publishTo(roomNames("price"));
  await publishDuring(backend, fork(), browseAll());
  await agree();

  // A listener with the right state might still have lost its room.
  await publishTo(ROOMS);
  await agree();

  for (const page of pages) while (page.mounted.length > 0) page.unmount(0);
  await settle(pages, () => findLeftoverRooms(backend, pages));

  for (const page of pages) page.client.close();
  const quota = await new QuotaModel(backend, fork(), log).start();
  await quota.run(steps / 2);
  await quota.restart(random.pick(["SIGKILL", "SIGTERM"]));
  await quota.run(steps / 2);
}

async function browse(page, random, steps, log) {
  for (let step = 0; step < steps; step++) {
    const [action, ...args] = drawAction(page, random);
    log(page.user, action, JSON.stringify(args));
    const pending = page[action](...args);
    if (pending) await pending;
    const pauseMs = random.pick(PAUSES_MS);
    if (pauseMs > 0) await sleep(pauseMs);
  }
}

function drawAction({ mounted }, random) {
  const hasSpace = mounted.length < MAX_MOUNTED;
  return random.weighted(
    [hasSpace && 10, () => [random.pick(["mount", "mount", "mountTwice"]), ...drawSubscription(mounted, random)]],
    [mounted.length, () => ["unmount", random.integer(0, mounted.length - 1)]],
    [2, () => ["invite", random.pick(ROOMS.filter((room) => !room.startsWith("team:")))]],
    [1.5, () => ["changeTeams", IDS.filter(() => random.chance(0.6))]],
    [1, () => ["loseNetwork", random.pick([0, 0, 600])]],
    [0.4, () => ["reconnectWithoutRecovery"]],
  );
}

function drawSubscription(mounted, random) {
  const overlaps = mounted.length > 0 && random.chance(0.4);
  const channel = overlaps ? random.pick(mounted).channel : random.pick(Object.keys(CHANNELS));
  const ids = [...new Set(random.list(1, 4, () => random.pick(IDS)))];
  const history = CHANNELS[channel].history ? random.pick([{}, { all: true }, { last: random.integer(1, 5) }]) : {};
  return [channel, random.chance(0.6) ? { id: ids[0] } : { ids }, history];
}

/** Keeps some rooms busy and others nearly quiet until `activity` ends. */
async function publishDuring(backend, random, activity) {
  let isActive = true;
  const publishers = ROOMS.map(async (room) => {
    const intervalMs = random.pick([40, 300, 1500]);
    const pause = () => Promise.race([sleep(intervalMs), activity]);
    for (await pause(); isActive && backend.counters[room] < MAX_EVENTS_PER_ROOM; await pause()) await backend.publish(room);
  });
  await Promise.all([activity.finally(() => (isActive = false)), ...publishers]);
}

/** Waits until `findProblems` returns none. Fails at once if a listener has seen a violation. */
async function settle(pages, findProblems) {
  let problems;
  const isSettled = async () => {
    problems = await findProblems();
    const violations = pages.flatMap((page) => page.violations);
    assert.ok(violations.length === 0, violations.join("\n"));
    for (const { user, client } of pages) if (client.status !== "live") problems.push(`${user} is ${client.status}`);
    return problems.length === 0;
  };
  await until(() => problems.join("\n"), isSettled, SETTLE_TIMEOUT_MS, 200);
}

async function findMembers(backend, rooms) {
  const entries = rooms.map(async (room) => {
    const { users } = await backend.call("GET", `/rooms/${room}/presence`);
    return [room, users.map(({ userId }) => userId).sort()];
  });
  return Object.fromEntries(await Promise.all(entries));
}

async function findDifferences(backend, pages) {
  const presence = await findMembers(backend, roomNames("lobby"));
  return pages.flatMap(({ mounted }) => mounted.flatMap((component) => component.differences(presence)));
}

async function findLeftoverRooms(backend, pages) {
  const members = await findMembers(backend, ROOMS);
  return pages.flatMap(({ user, invitations }) => {
    const rooms = ROOMS.filter((room) => members[room].includes(user) && !invitations.has(room));
    return rooms.map((room) => `${user} is still in ${room}`);
  });
}
