// Waits for a cluster's history to settle.
import { until } from "./check.mjs";

/** @typedef {import("./node.mjs").Node} Node */

export const SLOT_COUNT = 256;
export const SETTLE_MS = 60_000;

/** @param {number[]} numbers */
export const sum = (numbers) => numbers.reduce((total, it) => total + it, 0);

/** Waits until the nodes tolerate a failure. @param {Node[]} nodes */
export async function waitUntilReplicated(nodes) {
  const isSettled = ({ counted, figures }) =>
    counted.length === nodes.length && counted.every((voter) => voter.ready) &&
    figures.ownedSlots > 0 && !figures.underCopiedSlots && !figures.openingSlots;
  let views;
  const describe = () => JSON.stringify(views.map(({ counted, figures }) => ({ counted, figures })));
  await until(() => `the history is replicated: ${describe()}`, async () => {
    views = await Promise.all(nodes.map((node) => node.api("GET", "/cluster/slots")));
    return views.every(isSettled) && sum(views.map(({ figures }) => figures.ownedSlots)) === SLOT_COUNT;
  }, SETTLE_MS, 200);
}
