// Waits and assertions that the incidents share.
import assert from "node:assert/strict";
import { until } from "../../clients/lib/check.mjs";

/** @typedef {import("../../clients/lib/node.mjs").Node} Node */

export const CHAT_CONFIG = `
  auth.mode = "session"
  channels.chat = { rooms = ["chat:{id}"], open = true, class = "recoverable" }
`;

/** @type {(what: string, probe: () => unknown) => Promise<unknown>} */
export const waitFor = (what, probe) => until(what, probe, 120_000, 250);

/**
 * Waits until the nodes are healthy, and every slot has an owner and all its replicas.
 * @param {Node[]} nodes
 */
export function settle(nodes) {
  return waitFor("the nodes have settled", async () => {
    let ownedSlots = 0;
    for (const node of nodes) {
      const { status } = await (await node.request("GET", "/health")).json();
      const { figures } = await node.api("GET", "/cluster/slots");
      if (status !== "ok" || !figures.ownedSlots || figures.underCopiedSlots || figures.openingSlots) return false;
      ownedSlots += figures.ownedSlots;
    }
    return ownedSlots === 256;
  });
}

/** @type {(node: Node, finding: RegExp) => Promise<void>} */
export const assertDoctorFinds = async (node, finding) => assert.match((await node.run(["doctor"])).stdout, finding);
