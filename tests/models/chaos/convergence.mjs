// A converged cluster: all nodes agree on one owner per slot, each slot has its copies, gossip flows
// between every pair, and the queues are empty.
import { inParallel, now } from "./support.mjs";

/** The health reasons by which a node says that its cluster does not converge. */
export const CONVERGENCE_REASONS = ["slots_unsettled", "gossip_stuck", "address_unreachable"];

/** Describes how the machines differ from a converged cluster that has gossiped after `since`. */
export async function findDivergences(machines, since) {
  const maxGossipAgeMs = now() - since;
  const views = await inParallel(machines, async (machine) => {
    const paths = ["/api/v1/cluster/slots", "/api/v1/cluster"];
    const [history, cluster] = await inParallel(paths, (path) => machine.request(path));
    return { machine, ...history.body, peers: cluster.body.peers };
  });
  const silent = views.find(({ slots, peers }) => !slots || !peers);
  if (silent) return [`${silent.machine} does not answer`];
  const judgePeers = ({ machine, peers }) =>
    machines
      .filter((other) => other !== machine)
      .map((other) => judgePeer(machine, other, peers.find((it) => it.name === other.name), maxGossipAgeMs));
  return [
    ...views[0].slots.map(({ slot }) => judgeSlot(views, slot)),
    ...views.flatMap(judgePeers),
    ...views.map(judgeNode),
  ].filter(Boolean);
}

function judgeSlot(views, slot) {
  const owners = views.filter(({ slots }) => slots[slot].owned);
  if (owners.length !== 1) return `slot ${slot} has ${owners.length} owners`;
  const [{ node, slots }] = owners;
  const { epoch, owned } = slots[slot];
  const other = views.find((it) => it.slots[slot].owner !== node || it.slots[slot].epoch !== epoch);
  if (other) return `${other.machine} has ${JSON.stringify(other.slots[slot])}, not ${node} in ${epoch}`;
  const copies = views.filter((it) => owned.copies.includes(it.node));
  return (copies.length !== 2 || !owned.kept) && `slot ${slot} has ${JSON.stringify(owned)}`;
}

function judgePeer(machine, other, peer, maxGossipAgeMs) {
  const isLinked = peer?.alive && peer.linked && peer.heard && peer.inStep;
  const isCurrent = isLinked && peer.gossipAgeMs <= maxGossipAgeMs && !peer.waitingBytes && !peer.behind;
  return !isCurrent && `${machine} sees ${other} as ${JSON.stringify(peer)}`;
}

function judgeNode({ machine, figures }) {
  const pending = ["underCopiedSlots", "openingSlots", "unconfirmedRooms", "retryingEmits"];
  const { reasons } = machine.probes.at(-1);
  const problem = pending.find((it) => figures[it] !== 0) ?? CONVERGENCE_REASONS.find((it) => reasons.includes(it));
  return problem && `${machine} has ${problem}`;
}
