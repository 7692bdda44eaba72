// Routing and `PUBSUB` queries of `listen.pubsub` across nodes.
// needs: nodes=2
import assert from "node:assert/strict";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { BACKPLANE, startCluster } from "../../clients/lib/node.mjs";
import { Connection } from "./connection.mjs";

async function startPair(cleanup, config = "") {
  const nodes = await startCluster(cleanup, 2, config, BACKPLANE);
  const [near, far] = await Promise.all(nodes.map((node) => Connection.open(cleanup, node, 3)));
  return { nodes, near, far };
}

/** Returns the strings and integers of RESP output. */
const words = (output) => output.match(/^[^*$>\r\n].*/gm).join(" ");
const queries = (count) => Array(count).fill(["PUBSUB", "NUMSUB", "far"]);

check("a node with a subscriber is sent the messages of all channels", async (cleanup) => {
  const { nodes, near, far } = await startPair(cleanup);
  await far.run(["SUBSCRIBE", "far"]);
  const before = await nodes[0].metric("cluster_forwarded_total");
  await near.run(...Array.from({ length: 100 }, (_, nth) => [nth % 2 ? "PUBLISH" : "SPUBLISH", `job:${nth}`, ""]));
  assert.ok((await nodes[0].metric("cluster_forwarded_total")) >= before + 100);
});

check("channels and patterns of all nodes are listed once", async (cleanup) => {
  const { near, far } = await startPair(cleanup);
  await near.run(["SUBSCRIBE", "a", "b"], ["PSUBSCRIBE", "p*", "q*"]);
  await far.run(["SUBSCRIBE", "b", "c"], ["PSUBSCRIBE", "q*", "r#*"], ["SSUBSCRIBE", "s"]);
  const commands = [["CHANNELS"], ["NUMPAT"], ["CHANNELS", "[^b]"], ["SHARDCHANNELS"]].map((args) => ["PUBSUB", ...args]);
  // A busy node may miss a query's deadline.
  await until("the lists", async () => words(await near.run(...commands)) === "a b c :3 a c s");
});

check("pending queries delay only later replies and subscriptions", async (cleanup) => {
  const { nodes, near, far } = await startPair(cleanup);
  await far.run(["SUBSCRIBE", "far"]);
  await near.run(["SUBSCRIBE", "near"]);
  const run = async (...commands) => words(await near.run(...commands));
  assert.match(await run(...queries(20), ["PUBLISH", "near", "x"], ["ECHO", "y"], ...queries(1)), /message near x (far :1 )+:1 y far :1$/);
  assert.match(await run(...queries(200), ["SUBSCRIBE", "new"], ["PUBLISH", "new", "x"]), /^(far :1 ){200}subscribe new :2 message new x :1$/);
  // If they ran one after another, the paused node would count for the first and be dead for the last.
  await nodes[1].pause();
  near.send(...queries(20), ["QUIT"]);
  await near.closed;
  assert.match(words(near.input), /^(far :\d )\1{19}\+OK$/);
});

const LONG_GRACE_PERIOD = `cluster.grace_period = "10m"`;
const countFar = async (connection) => words(await connection.run(...queries(1)));
const waitUntilDead = (node) => until("the peer is dead", async () => (await node.metric('cluster_peer_alive{peer="node-1"}')) !== 1, 30_000);

// @socket.io/redis-adapter resolves `fetchSockets()` after as many responses as NUMSUB reports (`serverCount` in lib/index.ts).
check("a node that seems dead counts as a subscriber while messages wait for it", async (cleanup) => {
  const { nodes, near, far } = await startPair(cleanup, LONG_GRACE_PERIOD);
  await far.run(["SUBSCRIBE", "far"]);
  await nodes[1].pause();
  await waitUntilDead(nodes[0]);
  assert.equal(await countFar(near), "far :1");
  await near.run(["PUBLISH", "far", "request"]);
  nodes[1].child.kill("SIGCONT");
  await until("the message", () => far.input.includes("request"), 30_000);
});

check("a node that has stopped counts as no subscriber", async (cleanup) => {
  const { nodes, near, far } = await startPair(cleanup, LONG_GRACE_PERIOD);
  await far.run(["SUBSCRIBE", "far"]);
  await nodes[1].stop();
  assert.equal(await countFar(near), "far :0");
});

check("a crashed node counts as no subscriber after the grace period", async (cleanup) => {
  const { nodes, near, far } = await startPair(cleanup, `cluster.grace_period = "1s"`);
  await far.run(["SUBSCRIBE", "far"]);
  await nodes[1].stop("SIGKILL");
  await until("the subscriber is gone", async () => (await countFar(near)) === "far :0", 30_000);
});

check("a publish waits until all nodes know its connection's subscription", async (cleanup) => {
  const { nodes, near } = await startPair(cleanup);
  await nodes[1].pause();
  near.send(["SUBSCRIBE", "response"], ["PUBLISH", "request", ""]);
  await until("the publish", async () => (await nodes[0].metric("pubsub_messages_total")) === 1, 30_000);
  assert.notEqual(await nodes[0].metric('cluster_peer_alive{peer="node-1"}'), 1);
});

await runChecks();
