// A node refuses peers that are older than the previous version. TIDINGS_PREVIOUS is a build of 0.4.0.
// needs: long, previous=85957f34, nodes=3
import assert from "node:assert/strict";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { CHAT, Member, range } from "../../clients/lib/member.mjs";
import { formCluster, Node } from "../../clients/lib/node.mjs";

const SETTLE_MS = 30_000;
const REFUSAL = /node node-\d is refused, because its version is older than 0\.5; stop all nodes/;
const OLD_NODES_REPORT = /another node rejected this one/;

function createNode(defer, program) {
  return Object.assign(new Node(defer, `drain.spread = "100ms"\n${CHAT}`, { hasFixedPorts: true }), { program });
}

/** Starts a node that never joins, which `Node.start` would wait for. */
function launch(node) {
  node.child = node.spawn(["serve"], { stdio: "pipe" });
  for (const stream of [node.child.stdout, node.child.stderr]) stream.on("data", (chunk) => (node.log += chunk));
}

const peersOf = async (node) => (await node.api("GET", "/cluster")).peers;
const isReady = async (node) => (await fetch(`${node.url}/health/ready`)).ok;

async function assertReportsRefusal(node) {
  await until("the log names the refusal", () => REFUSAL.test(node.log), SETTLE_MS);
  assert.match((await node.run(["cluster", "status"])).stdout, REFUSAL);
  assert.match((await node.run(["doctor"])).stdout, REFUSAL);
}

for (const dialer of ["old", "new"]) {
  check(`nothing is exchanged when the ${dialer} node dials`, async (defer) => {
    const [old, node] = [createNode(defer, process.env.TIDINGS_PREVIOUS), createNode(defer)];
    const [first, second] = dialer === "old" ? [node, old] : [old, node];
    first.joinCluster(0, []);
    second.joinCluster(1, [first]);
    await (await first.start()).waitUntilReady();
    assert.equal((await first.run(["user", "add", "ann", "--password-stdin"], "a long enough password\n")).code, 0);
    launch(second);

    await assertReportsRefusal(node);
    if (dialer === "old") await until("the old node is told", () => OLD_NODES_REPORT.test(old.log), SETTLE_MS);
    assert.equal(await isReady(second), false);
    // A node is also listed during an attempt to link, but only gossip brings its version.
    assert.deepEqual((await peersOf(old)).filter((it) => it.alive || it.version), []);
    for (const { log } of [old, node]) assert.doesNotMatch(log, /a peer is up/);
    assert.equal(node.log.match(/a node is too old/g).length, 1);
    await second.stop();
    const users = await second.run(["user", "list"]);
    assert.equal(users.code, 0, users.stderr);
    assert.doesNotMatch(users.stdout, /ann/);
  });
}

check("a rolling upgrade stops at its first node, and loses nothing once all nodes are upgraded", async (defer) => {
  const nodes = await formCluster(range(3).map(() => createNode(defer, process.env.TIDINGS_PREVIOUS)));
  const [node, ...others] = nodes;
  const ann = await Member.start(defer, others[0], "a");
  await ann.drop();
  await others[0].emit("chat:a", 1);
  await node.stop();
  launch(Object.assign(node, { program: undefined }));
  await assertReportsRefusal(node);
  await others[1].emit("chat:a", 2);
  assert.equal(await isReady(node), false);

  await Promise.all(nodes.map((it) => it.stop()));
  for (const it of nodes) Object.assign(it, { program: undefined, log: "" });
  await formCluster(nodes);
  for (const { log } of nodes) assert.doesNotMatch(log, /refused|too old/);
  assert.equal(await ann.connect(), true);
  assert.deepEqual(await ann.notes(), [1, 2]);
});

await runChecks();
