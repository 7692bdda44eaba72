// Three nodes with 3,000 clients behind nginx grow to six. Within two minutes each has its share within 20 %, and every
// client has received every event once and in order.
// needs: long, namespaces, nodes=6
import assert from "node:assert/strict";
import { parseArgs } from "node:util";
import { sleep, until } from "../../clients/lib/check.mjs";
import { atExit } from "../../clients/lib/node.mjs";
import { startNginx } from "../../clients/lib/nginx.mjs";
import { Cluster, rebalance, sum, TIMEOUT_MS } from "./support.mjs";

const CLIENTS = 3000;
const DEADLINE_MS = 120_000;
const CONCURRENT_CONNECTS = 30;
const USERS_PER_BATCH = 100;
const EMIT_INTERVAL_MS = 500;
const LOADS_INTERVAL_MS = 500;

const { method, restart } = parseArgs({ options: { method: { type: "string" }, restart: { type: "boolean" } } }).values;

const cluster = await new Cluster(atExit, { TIDINGS_CLUSTER__SIZE: "3", TIDINGS_NODE__SHARDS: "1" }).grow(3);
const { nodes, sockets } = cluster;
const nginx = await startNginx(atExit, nodes, method);
/** Number of events emitted, by the id in the room's name. */
const emitted = new Map();

/** Half of the clients have the default options and upgrade, and a few only poll. */
function clientOptions(index) {
  if (index % 50 === 0) return { transports: ["polling"] };
  return index % 2 ? {} : { transports: ["websocket"] };
}

async function connectClients() {
  const indexes = Array(CLIENTS).keys();
  const connectNext = async () => {
    for (const index of indexes) {
      const socket = await cluster.connect(nginx.url, `user${index}`, clientOptions(index));
      socket.received = { all: 0, [socket.user]: 0 };
      socket.on("numbered", ([id, number]) => assert.equal(number, socket.received[id]++, `${socket.user} in ${id}`));
    }
  };
  await Promise.all(Array.from({ length: CONCURRENT_CONNECTS }, connectNext));
}

/** Emits to the common room and to the next users' own rooms, and retries as a backend does. */
async function emitBatch(turn) {
  const first = (turn * USERS_PER_BATCH) % CLIENTS;
  const ids = ["all", ...sockets.slice(first, first + USERS_PER_BATCH).map((it) => it.user)];
  const batch = ids.map((id) => {
    const number = emitted.get(id) ?? 0;
    emitted.set(id, number + 1);
    return { room: `feed:${id}`, event: "numbered", data: [id, number], id: `${id}-${number}` };
  });
  const isKept = async () => (await nodes[0].api("POST", "/emit/batch", batch)).results.every((it) => it.kept);
  await until("the batch is kept", isKept, TIMEOUT_MS);
}

const isEven = (loads) => loads.every((load) => Math.abs(load / (CLIENTS / loads.length) - 1) <= 0.2);
const elapsedMs = () => Math.round(performance.now() - startedAt);

/** Waits until all nodes are within 20 %. The rebalance goes on to 10 %. */
async function waitUntilEven() {
  let loads;
  const hasEvenLoads = async () => isEven((loads = await cluster.loads()));
  await until(() => `the loads are even: ${loads}`, hasEvenLoads, DEADLINE_MS - elapsedMs(), LOADS_INTERVAL_MS);
  console.log(`within 20 % after ${elapsedMs()} ms`);
}

async function growWithCommand() {
  await cluster.grow(3);
  await Promise.all([cluster.enableRateLimits(), nginx.reload()]);
  const [{ code, stdout, stderr }] = await Promise.all([rebalance(nodes[0]), waitUntilEven()]);
  console.log(stdout);
  assert.equal(code, 0, stderr);
}

async function growWithSettingAndRestart() {
  const env = { TIDINGS_CLUSTER__REBALANCE_ON_JOIN: "true", TIDINGS_CLUSTER__REBALANCE_DELAY: "5s" };
  await cluster.grow(3, env);
  await Promise.all([cluster.enableRateLimits(), nginx.reload()]);
  await until("many clients have moved", () => sum(sockets.map((it) => it.recoveries.length)) > 500, DEADLINE_MS);
  Object.assign(nodes[1].env, env);
  await nodes[1].restart("SIGTERM");
  await waitUntilEven();
  const hasEnded = () => [nodes[1], ...nodes.slice(3)].every((node) => node.log.includes("rebalance ended"));
  await until("all rebalances have ended", hasEnded, DEADLINE_MS);
  console.log(nodes.flatMap((node) => node.log.match(/.*rebalance .*/g) ?? []).join("\n"));
}

await connectClients();
let isEmitting = true;
const emitting = (async () => {
  for (let turn = 0; isEmitting; turn++) await Promise.all([emitBatch(turn), sleep(EMIT_INTERVAL_MS)]);
})();

const startedAt = performance.now();
await (restart ? growWithSettingAndRestart() : growWithCommand());
const recoveries = await cluster.recoveries();
const loads = await cluster.loads();
isEmitting = false;
await emitting;
const errors = sum(sockets.map((it) => it.errors.length));
console.log(`${loads.join(", ")} clients after ${elapsedMs()} ms, ${recoveries.length} reconnects, ${errors} failed attempts`);

assert.equal(recoveries.filter((it) => !it).length, 0, "clients did not recover");
const hasAll = (socket) => Object.entries(socket.received).every(([id, count]) => count === (emitted.get(id) ?? 0));
await until("every client has every event", () => sockets.every(hasAll), TIMEOUT_MS);
console.log(`all ${sum(sockets.flatMap((it) => Object.values(it.received)))} events arrived`);
assert.ok(isEven(loads));
process.exit(0);
