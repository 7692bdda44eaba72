// Two clusters with one key, one name and the same node names, as two releases of the Helm chart can have. Only
// `cluster.label` tells them apart when a node of one gets an address that the other still dials.
// needs: nodes=3
import assert from "node:assert/strict";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { formCluster, Node } from "../../clients/lib/node.mjs";

/** @typedef {(cleanup: () => void) => void} Defer */

const REJECTION_TIMEOUT_MS = 30_000;

/** @param {Defer} defer @param {string} label */
function labeled(defer, label) {
  return new Node(defer, "", { hasFixedPorts: true, env: { TIDINGS_CLUSTER__LABEL: label } });
}

/** Starts the only node of another cluster, with the name and the address of `former`. @param {Node} former */
function takeAddress(former) {
  const stranger = labeled(former.defer, "staging");
  stranger.joinCluster(1, []);
  stranger.env.TIDINGS_CLUSTER__LISTEN = former.addresses.cluster;
  return stranger.start();
}

/** Starts two nodes, of which the first has no seeds. @param {Defer} defer */
async function startPair(defer) {
  const nodes = [labeled(defer, "live"), labeled(defer, "live")];
  nodes.forEach((node, index) => node.joinCluster(index, nodes.slice(0, index)));
  await Promise.all(nodes.map(async (node) => (await node.start()).waitForPeers(1)));
  return nodes;
}

/** @param {Node} dialer @param {Node} stranger */
async function assertApart(dialer, stranger) {
  await until("the dialer is rejected", () => dialer.log.includes("another cluster"), REJECTION_TIMEOUT_MS);
  await stranger.waitUntilReady();
  assert.deepEqual((await stranger.api("GET", "/cluster")).peers, []);
}

for (const signal of ["SIGTERM", "SIGKILL"]) {
  check(`the address of a peer that got ${signal}`, async (defer) => {
    const [node, peer] = await startPair(defer);
    await peer.stop(signal);
    await assertApart(node, await takeAddress(peer));
    await node.waitUntilReady();
  });
}

check("an address that was stored before a restart", async (defer) => {
  const [node, peer] = await startPair(defer);
  await peer.waitUntilReady();
  await peer.stop();
  await node.stop();
  const stranger = await takeAddress(peer);
  await assertApart(await node.start(), stranger);
  await node.waitUntilReady();
});

check("an outdated seed of a new node, as from a DNS cache", async (defer) => {
  const [node, former, peer] = Array.from({ length: 3 }, () => labeled(defer, "live"));
  node.joinCluster(0, [former]);
  peer.joinCluster(1, [node]);
  const stranger = await takeAddress(former);
  const joining = node.start();
  await assertApart(node, stranger);
  await until("the node names the cause", () => /not ready.*cluster\.label/.test(node.log), REJECTION_TIMEOUT_MS);
  await stranger.stop();
  former.joinCluster(2, []);
  await Promise.all([joining, peer.start(), former.start()]);
});

check("a node without a label joins one that has a label", (defer) =>
  formCluster([labeled(defer, "live"), labeled(defer, "")]));

await runChecks();
