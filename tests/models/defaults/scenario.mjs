// One seed: a backend emits while connections drop and a node has faults. Then every page must be up to date.
import assert from "node:assert/strict";
import { sleep, until } from "../../clients/lib/check.mjs";
import { startCluster } from "../../clients/lib/node.mjs";
import { Random } from "../../clients/lib/random.mjs";
import { SECRET } from "../../clients/lib/tokens.mjs";
import { waitUntilSettled } from "../../scenarios/http-api/cluster.mjs";
import { Backend } from "./backend.mjs";
import { CLIENTS } from "./clients.mjs";
import { planFaults } from "./faults.mjs";
import { Page } from "./page.mjs";

/** Longer than a client takes to give up a silent connection. */
const TIMEOUT_MS = 60_000;
const FIRST_OUTAGE_MS = 700;

// A channel whose clients choose a variable is refused without `open`.
const CONFIG = `
  auth.jwt.secret = "${SECRET}"
  channels.orders.rooms = ["orders:{user}"]
  channels.chat = { rooms = ["chat:{id}"], open = true }`;

export async function startNodes(defer) {
  const nodes = await startCluster(defer, 3, CONFIG, { hasFixedPorts: true });
  await waitUntilSettled(nodes);
  return nodes;
}

/**
 * Returns the names of the faults, the reconnects of the pages that could recover, and the number of connections that
 * have ended for lost live events. Leaves the nodes healthy.
 */
export async function runScenario(defer, nodes, seed, log) {
  const random = new Random(seed);
  const faults = planFaults(seed, random, nodes);
  const backend = new Backend(defer, nodes, seed, random, log);
  const { roaming, staying } = planPages(random, nodes, backend, log);
  const pages = [...roaming, ...staying];
  // No later event then reveals a loss.
  const endsWithLastFault = random.chance(0.5);

  await Promise.all(pages.map((page) => page.open(defer)));
  await waitUntilCurrent(pages);
  backend.start();
  for (const page of roaming) page.drop(FIRST_OUTAGE_MS);
  const dropping = setInterval(() => random.pick(roaming).drop(random.integer(0, 1000)), 400);
  defer(() => clearInterval(dropping));

  for (const fault of faults) {
    await sleep(fault.delayMs);
    log("fault", fault.name, fault.node.env.TIDINGS_NODE__NAME, fault.durationMs);
    await fault.strike(backend);
    log("fault ends");
    if (endsWithLastFault && fault === faults.at(-1)) backend.stop();
    await waitUntilLinked(nodes);
  }
  clearInterval(dropping);
  backend.stop();
  await backend.waitUntilIdle(TIMEOUT_MS);
  await waitUntilSettled(nodes);
  await waitUntilCurrent(pages);
  const names = faults.map(({ name }) => name);
  const lossCount = staying.reduce((sum, page) => sum + page.lossCount, 0);
  assert.ok(lossCount > 0 || !names.includes("long partition"), "no page has stayed connected while it lost live events");
  return { faults: names, reconnects: pages.filter((page) => !page.job).flatMap((page) => page.reconnects), lossCount };
}

/**
 * Roaming pages lose their connections at random. The others stay at their nodes, each in an undefined room of another
 * node, because any reconnect would cover up a loss there.
 */
function planPages(random, nodes, backend, log) {
  const clients = Object.keys(CLIENTS);
  let count = 0;
  const create = (client, node, job) => {
    // Users take turns, so that none reaches its rate limits.
    const user = backend.users[count % backend.users.length];
    const plan = { name: `page-${count++}`, client, node, job, user, chat: random.pick(backend.chats) };
    return new Page(plan, nodes, backend, new Random(random.integer(1, 2 ** 30)), log);
  };
  const roaming = [
    ...clients.map((client) => create(client, random.pick(nodes))),
    ...random.list(2, 2, () => create(random.pick(clients), random.pick(nodes), random.pick(backend.jobs))),
  ];
  const jobsOfOthers = (node) => backend.jobs.filter((job) => job.node !== node);
  return { roaming, staying: nodes.flatMap((node) => jobsOfOthers(node).map((job) => create(random.pick(clients), node, job))) };
}

async function waitUntilLinked(nodes) {
  for (const node of nodes) await node.waitUntilReady();
  for (const node of nodes) await node.waitForPeers(nodes.length - 1);
}

function waitUntilCurrent(pages) {
  const shortcomings = () => pages.flatMap((page) => page.shortcomings());
  const isCurrent = () => {
    assert.deepEqual(pages.flatMap((page) => page.violations.slice(0, 1)), []);
    return shortcomings().length === 0;
  };
  return until(() => `every page is up to date\n${shortcomings().join("\n")}`, isCurrent, TIMEOUT_MS, 100);
}
