// `tidings cluster rebalance` and `cluster.rebalance_on_join` on two nodes. Clients play the load balancer.
// needs: cores=1, nodes=2
import assert from "node:assert/strict";
import { check, collect, runChecks, until } from "../../clients/lib/check.mjs";
import { startNode } from "../../clients/lib/node.mjs";
import { Cluster, rebalance, TIMEOUT_MS } from "./support.mjs";

const CLIENTS = 40;

/** Connects all clients to one node, and adds another. Unless `isSticky`, they reconnect to the new one. */
async function startUneven(defer, { isSticky, env, client } = {}) {
  const cluster = await new Cluster(defer).grow(1);
  const options = { transports: ["websocket"], reconnectionDelay: 100, ...client };
  const connect = async (_, index) => {
    const socket = await cluster.connect(cluster.nodes[0].url, `user${index}`, options);
    socket.io.on("reconnect_attempt", () => {
      socket.io.uri = cluster.nodes[isSticky ? 0 : 1].url;
      socket.io.opts.port = new URL(socket.io.uri).port;
    });
  };
  await Promise.all(Array.from({ length: CLIENTS }, connect));
  await cluster.grow(1, env);
  await cluster.waitForGossip();
  return cluster;
}

check("the excess moves and recovers, and a second run moves nobody", async (defer) => {
  const cluster = await startUneven(defer);
  const { code, stdout } = await rebalance(cluster.nodes[1]);
  assert.match(stdout, /^node-0 +ready +40 +\d+ +\d+\nnode-1 +ready +0 .*\nbalanced after 20 reconnects/m);
  assert.equal(code, 0);
  assert.deepEqual(await cluster.recoveries(), Array(20).fill(true));
  assert.deepEqual([await cluster.loads(), await cluster.closedCount()], [[20, 20], 20]);
  await cluster.waitForGossip();
  const { outcome, reconnects } = JSON.parse((await rebalance(cluster.nodes[0], "--json")).stdout);
  assert.deepEqual([outcome, reconnects], ["balanced", 0]);
});

check("a sticky balancer ends it, and nobody has reconnected twice", async (defer) => {
  const cluster = await startUneven(defer, { isSticky: true });
  const { code, stdout } = await rebalance(cluster.nodes[0]);
  assert.match(stdout, /^no_progress after 40 reconnects: .*sticky/m);
  assert.equal(code, 1);
  await cluster.recoveries();
  for (const socket of cluster.sockets) assert.deepEqual(socket.recoveries, [true]);
  assert.match(cluster.nodes[0].log, /rebalance ended.*no_progress/);
});

check("polling clients without recovery get neither 503 nor 429", async (defer) => {
  const cluster = await startUneven(defer, { client: { transports: ["polling"], query: { recovery: 0 } } });
  await cluster.enableRateLimits();
  const disconnects = cluster.sockets.map((socket) => collect(socket, "disconnect"));
  assert.equal((await rebalance(cluster.nodes[0])).code, 0);
  assert.deepEqual(await cluster.recoveries(), Array(20).fill(false));
  assert.deepEqual(cluster.sockets.flatMap((it) => it.errors), []);
  assert.deepEqual(disconnects.flat().map(([, error]) => error.description), Array(20).fill(400));
});

check("the setting fills a new node up to its connection limit", async (defer) => {
  const env = {
    TIDINGS_CLUSTER__REBALANCE_ON_JOIN: "true",
    TIDINGS_CLUSTER__REBALANCE_DELAY: "2s",
    TIDINGS_LIMITS__CONNECTIONS: "12",
  };
  const cluster = await startUneven(defer, { env });
  await until("the rebalance ends", () => /rebalance ended.*balanced/.test(cluster.nodes[1].log), TIMEOUT_MS);
  await cluster.recoveries();
  assert.deepEqual(await cluster.loads(), [28, 12]);
});

check("one rebalance runs at a time, at its rate, and any node stops it", async (defer) => {
  const cluster = await startUneven(defer);
  const [first, second] = cluster.nodes;
  assert.equal((await rebalance(first, "--stop")).stdout, "no rebalance is running\n");
  const [startedAt, running] = [performance.now(), rebalance(second, "--rate", "1")];
  await until("a client has moved", () => cluster.closedCount(), TIMEOUT_MS);
  assert.match((await rebalance(first)).stdout, /^already_running after 0 /m);
  assert.equal((await rebalance(first, "--stop")).stdout, "the rebalance is stopping\n");
  assert.match((await running).stdout, /^stopped after/m);
  assert.ok((await cluster.closedCount()) <= Math.ceil((performance.now() - startedAt) / 1000));
});

check("a standalone node and a rate of zero are rejected", async (defer) => {
  const node = await startNode(defer, "");
  assert.match((await rebalance(node)).stderr, /standalone node/);
  assert.equal((await rebalance(node, "--rate", "0")).code, 64);
});

await runChecks();
