// One seed: pages act at random while faults occur. Then all beliefs are compared with the truth.
import assert from "node:assert/strict";
import { rmSync } from "node:fs";
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { sleep, until } from "../../clients/lib/check.mjs";
import { startCluster } from "../../clients/lib/node.mjs";
import { Random } from "../../clients/lib/random.mjs";
import { Backend } from "../../clients/lib/reports.mjs";
import { JWT_CONFIG } from "../../clients/lib/tokens.mjs";
import { cutOff, waitUntilSettled } from "../../scenarios/http-api/cluster.mjs";
import { Page } from "./page.mjs";

const TIMEOUT_MS = 90_000;
/** Longer than the time for which a node keeps an absence to itself. */
const QUIET_MS = 4000;
/** Time in which a connect reaches the peers. */
const REPLICATION_MS = 1000;
const USERS = ["ann", "bob", "cleo", "dan", "eve", "finn"];
const ROOMS = ["chat:a", "chat:b", "chat:c", "hall:a", "hall:b", "quote:a", "quote:b", "quote:c", "quote:d", "quote:e"];

const CONFIG = `
  drain.spread = "200ms"
  limits.events_per_minute_per_user = 0
  [channels]
  chat = { rooms = ["chat:{id}"], open = true, class = "recoverable", presence = true, presence_state = true }
  hall = { rooms = ["hall:{id}"], open = true, class = "live", presence = true, presence_state = true, presence_interval = "300ms" }
  quote = { rooms = ["quote:{id}"], open = true, class = "conflated" }
  online = { rooms = ["user:{user}"] }
  ${JWT_CONFIG}`;

/** Kills a node and deletes its data, which had the only record of the connects that no peer has heard of. */
async function destroy(node, backend, isolate = () => {}) {
  const since = backend.events.length;
  await sleep(REPLICATION_MS);
  await isolate();
  await node.stop("SIGKILL");
  rmSync(join(node.home, "data"), { recursive: true });
  await sleep(REPLICATION_MS);
  backend.unsharedConnects.push(...backend.events.slice(since).filter(({ event }) => event === "connect"));
}

/** Each fault gets the node to strike, and a function that waits for the fault's duration. */
const FAULTS = {
  async crash({ node, wait }) {
    await node.stop("SIGKILL");
    await wait();
    await node.start();
  },
  async replacement({ node, backend, wait }) {
    await destroy(node, backend);
    await wait();
    await node.start();
  },
  async pause({ node, wait }) {
    await node.pause();
    await wait();
    node.child.kill("SIGCONT");
  },
  async cut({ node, wait }) {
    const repair = cutOff(node);
    await wait();
    repair();
  },
  async restart({ node }) {
    await node.restart();
  },
  async "failing hook"({ backend, wait }) {
    backend.status = 500;
    await wait();
    backend.status = 200;
  },
  async "cut and replacement"({ node, backend, wait }) {
    let repair;
    await destroy(node, backend, () => {
      repair = cutOff(node);
      return wait();
    });
    repair();
    await node.start();
  },
  async "crash while the hook fails"(context) {
    await Promise.all([FAULTS["failing hook"](context), FAULTS.crash(context)]);
  },
};

/** Returns the names of the faults. */
export async function runScenario(defer, seed, log) {
  const [random, backend] = [new Random(seed), await new Backend().start(defer)];
  backend.unsharedConnects = [];
  backend.respond = (body) => void log("hook", backend.status, body);
  const nodes = await startCluster(defer, 3, backend.config + CONFIG, { hasFixedPorts: true, env: { TIDINGS_NODE__SHARDS: "1" } });
  await waitUntilSettled(nodes);
  const pages = new Set();
  defer(() => pages.forEach((page) => page.close()));

  // The first seeds cover the faults in turn. Node 0 is the most likely to report.
  const names = Object.keys(FAULTS);
  const faults = [names[(seed - 1) % names.length], ...random.list(0, 1, () => random.pick(names))];
  const plan = faults.map((name) => [name, random.chance(0.6) ? nodes[0] : random.pick(nodes), random.integer(500, 10_000)]);
  let isDone = false;
  const striking = (async () => {
    for (const [name, node, durationMs] of plan) {
      await sleep(1500);
      log("fault", name, node.env.TIDINGS_NODE__NAME, durationMs);
      await FAULTS[name]({ node, backend, wait: () => sleep(durationMs) });
      log("fault ends");
      await node.waitUntilReady();
      for (const each of nodes) await each.waitForPeers(2);
    }
  })().finally(() => (isDone = true));
  striking.catch(() => {});

  let lateBackend;
  for (let step = 0; !isDone; step++) {
    act(random, pages, () => random.pick(nodes), log);
    if (step > 30 && random.chance(0.1)) lateBackend ??= backend.followFromNow(random.pick(nodes), "quote").catch(() => (lateBackend = undefined));
    if (step > 20) await sleep(random.integer(0, 300));
  }
  await striking;
  const follow = () => backend.followFromNow(random.pick(nodes), "quote").catch(() => undefined);
  const lateRooms = (await lateBackend) ?? (await until("the rooms are listed", follow, TIMEOUT_MS, 200));
  try {
    await waitForTruth(pages, backend, lateRooms);
    await compareWithApi(random.pick(nodes), pages);
  } finally {
    for (const node of nodes) log(node.env.TIDINGS_NODE__NAME, node.log);
  }
  return faults;
}

function act(random, pages, pickNode, log) {
  const [page, room] = [random.pick([...pages]), random.pick(ROOMS)];
  const open = (user, wanted) => pages.add(Object.assign(new Page(user, pickNode, log), { wanted: new Map(wanted) }));
  const close = () => pages.delete(page) && page.close();
  const newState = () => (room.startsWith("quote") || random.chance(0.2) ? null : { n: random.integer(0, 99) });
  const actions = {
    open: () => open(random.pick(USERS)),
    close,
    reload: () => close() && open(page.user, page.wanted),
    interrupt: () => page.interrupt(),
    enter: () => page.wanted.set(room, newState()),
    leave: () => page.wanted.delete(random.pick([...page.wanted.keys()])),
  };
  const weights = page ? { open: pages.size < 7 && 3, close: 2, reload: 1, interrupt: 2, enter: 8, leave: 3 } : { open: 1 };
  const name = random.weighted(...Object.entries(weights).map(([it, weight]) => [weight, () => it]));
  log(name, page?.user, page?.socket?.id, room);
  actions[name]();
}

function findTruth(pages) {
  const lists = new Map();
  for (const { user, socket, wanted } of pages) {
    for (const [room, state] of wanted) {
      const list = lists.getOrInsert(room, { users: new Set(), states: new Map() });
      list.users.add(user);
      if (state !== null) list.states.set(socket?.id, state);
    }
  }
  return lists;
}

const hasPresence = (room) => !room.startsWith("quote");

/** Returns what is believed, and what should be. */
function compare(pages, backend, lateRooms) {
  const [lists, all] = [findTruth(pages), [...pages]];
  const viewsOf = (listOf) => all.map((page) => [...page.wanted.keys()].filter(hasPresence).map((room) => [room, listOf(page, room)]));
  const { rooms, members, users, sockets } = backend;
  const believed = { rooms, members, users, sockets, lateRooms: lateRooms(), views: viewsOf((page, room) => page.lists?.get(room)) };
  const truth = {
    rooms: new Set([...lists.keys(), ...all.map(({ user }) => `user:${user}`)]),
    members: new Set([...lists].filter(([room]) => hasPresence(room)).flatMap(([room, list]) => [...list.users].map((it) => `${room} ${it}`))),
    users: new Set(all.map(({ user }) => user)),
    sockets: new Set(all.map(({ socket }) => socket?.id)),
    lateRooms: new Set(lists.keys().filter((room) => !hasPresence(room))),
    views: viewsOf((_, room) => lists.get(room)),
  };
  for (const [name, field] of [["users", "user"], ["sockets", "socket"]]) {
    const excused = new Set(backend.unsharedConnects.map((it) => it[field])).difference(truth[name]);
    believed[name] = believed[name].difference(excused);
  }
  return [believed, truth];
}

/** Waits until all beliefs are true, and stay so. */
async function waitForTruth(pages, backend, lateRooms) {
  const deadline = Date.now() + TIMEOUT_MS;
  for (let trueSince = Date.now(); Date.now() - trueSince < QUIET_MS; await sleep(100)) {
    const isSettled = pages.values().every((page) => page.isSettled);
    const pair = compare(pages, backend, lateRooms);
    if (isSettled && isDeepStrictEqual(...pair)) continue;
    trueSince = Date.now();
    if (trueSince < deadline) continue;
    assert.ok(isSettled, "a page cannot connect or subscribe");
    assert.deepEqual(...pair);
  }
}

async function compareWithApi(node, pages) {
  for (const [room, { states }] of findTruth(pages)) {
    const connections = (await node.api("GET", `/rooms/${room}/presence`)).users.flatMap((it) => it.connections);
    assert.deepEqual(new Map(connections.filter((it) => it.state).map(({ id, state }) => [id, state])), states, `the states of ${room}`);
  }
}
