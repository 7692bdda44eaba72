// A cluster in the middle of its upgrade from TIDINGS_PREVIOUS.
import { formCluster } from "../../clients/lib/node.mjs";

/** Founds a cluster with the previous version, and then upgrades the nodes that have no `program` of their own. */
export async function formMixedCluster(nodes) {
  const upgraded = nodes.filter(({ program }) => !program);
  for (const node of upgraded) node.program = process.env.TIDINGS_PREVIOUS;
  await formCluster(nodes);
  for (const node of upgraded) {
    node.program = undefined;
    await node.restart();
  }
  for (const node of nodes) await node.waitForPeers(nodes.length - 1);
  return nodes;
}
