// The nodes of a state, and the faults that they suffer. The cuts need `tests/isolate`.
import { execFileSync } from "node:child_process";
import { rmSync } from "node:fs";
import { join } from "node:path";
import { startServer } from "../../clients/adapter/support.mjs";
import { PORTS, untilListening } from "../../clients/lib/addresses.mjs";
import { until } from "../../clients/lib/check.mjs";
import { API_KEY, formCluster, Node } from "../../clients/lib/node.mjs";

export const TIMEOUT_MS = 60_000;
export const JWT_SECRET = "secret-of-the-routes-test-0123456789";
export const ADAPTER_APPLICATION = "adapter";
const POLL_INTERVAL_MS = 100;
const SLOT_COUNT = 256;

export const waitUntil = (what, probe, timeoutMs = TIMEOUT_MS) => until(what, probe, timeoutMs, POLL_INTERVAL_MS);

/**
 * Starts a cluster. Calls go to the node `called`, and their clients are connected to `home`.
 * `adapter` is a server that holds clients itself, and is linked to `called`.
 * The default grace period outlasts every fault, so that accepted live events must arrive.
 * `homeGracePeriod` replaces it at `home`.
 */
export async function startNodes(defer, { size = 3, gracePeriod = "10m", homeGracePeriod = gracePeriod, requiresQuorum = true } = {}) {
  const config = `
    auth = { mode = "session", jwt = { secret = "${JWT_SECRET}" } }
    cluster = { require_quorum = ${requiresQuorum}, grace_period = "${gracePeriod}" }
    drain = { spread = "8s", deadline = "60s" }
    [channels]
    live = { rooms = ["live:{id}"], class = "live", open = true }
    team = { rooms = ["team:{id}"], class = "live", params.id.claim = "teams" }
    chat = { rooms = ["chat:{id}"], open = true, class = "recoverable", history = true, window = "10m" }
    portfolio = { rooms = ["portfolio:{user}"], class = "recoverable" }
    trades = { rooms = ["trades:{user}"], class = "recoverable" }
    watchlist = { rooms = ["quote:{symbol}"], open = true, class = "conflated" }`;
  const nodes = Array.from({ length: size }, () => new Node(defer, config, { hasFixedPorts: true }));
  const [called, home, third] = nodes.toReversed();
  home.env.TIDINGS_CLUSTER__GRACE_PERIOD = homeGracePeriod;
  await waitUntilSettled(await formCluster(nodes));
  for (const node of nodes) {
    // A node that has not met a peer since its start knows only the peer's id.
    node.names = [node.env.TIDINGS_NODE__NAME, (await node.api("GET", "/cluster/slots")).node];
  }
  process.env.TIDINGS_API_KEY = API_KEY;
  const adapter = await startServer(defer, "adapter", { tidings: called.privateUrl, application: ADAPTER_APPLICATION });
  await adapter.linked;
  return { called, home, third, adapter };
}

export function waitUntilSettled(nodes) {
  return waitUntil("every slot has one owner and its copies", () => isSettled(nodes));
}

async function isSettled(nodes) {
  const views = await Promise.all(nodes.map((node) => node.api("GET", "/cluster/slots")));
  const hasItsShare = ({ counted, figures }) =>
    counted.length === nodes.length && figures.ownedSlots > SLOT_COUNT / 5 && figures.underCopiedSlots + figures.openingSlots === 0;
  return views.every(hasItsShare) && views.reduce((sum, { figures }) => sum + figures.ownedSlots, 0) === SLOT_COUNT;
}

/** Drops the packets between a node and its peers, but not HTTP. Returns a function that repairs the network. */
export function cutOff(node) {
  const table = `ip routes_${node.host.replaceAll(".", "_")}`;
  const rules = `table ${table} {
    chain input {
      type filter hook input priority 0
      ip saddr ${node.host} udp sport ${PORTS.cluster} drop
      ip daddr ${node.host} udp dport ${PORTS.cluster} drop
    }
  }`;
  execFileSync("nft", [rules]);
  const repair = () => execFileSync("nft", [`add table ${table}; delete table ${table}`]);
  node.defer(repair);
  return repair;
}

export function eraseDisk(node) {
  rmSync(join(node.home, "data"), { recursive: true });
}

/** Starts a node, and waits only until its private port is open. */
export function openPort(node) {
  return Promise.race([node.start(), untilListening(node.host, PORTS.private)]);
}

export async function healthOf(node) {
  return (await node.request("GET", "/health")).json();
}

export async function isReady(node) {
  return ["ok", "degraded"].includes((await healthOf(node)).status);
}

/** Waits until each of `observers` has only `count` live peers. */
export async function waitForLivePeers(observers, count) {
  for (const node of observers) {
    const countLivePeers = async () => (await node.api("GET", "/cluster")).peers.filter(({ alive }) => alive).length;
    await waitUntil(`${node.names[0]} has ${count} live peers`, async () => (await countLivePeers()) === count);
  }
}

export function waitForLossOfQuorum(node) {
  return waitUntil("the node reports that it has no quorum", async () => (await healthOf(node)).reasons?.includes("no_quorum"));
}
