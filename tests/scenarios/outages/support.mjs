// A cluster whose outages outlast its grace period within seconds.
import { slotOf } from "../../clients/lib/age.mjs";
import { until } from "../../clients/lib/check.mjs";
import { connectClient, subscribe } from "../../clients/lib/clients.mjs";
import { startCluster } from "../../clients/lib/node.mjs";
import { waitUntilReplicated } from "../../clients/lib/replication.mjs";

export const TIMEOUT_MS = 40_000;
/** The broadcast room's name is empty. */
export const BROADCAST_SLOT = slotOf("");

export function startChat(defer, options) {
  const config = `
    auth.mode = "session"
    namespaces = [{ name = "/" }, { name = "/plain" }]
    channels.chat = { rooms = ["chat:{id}"], open = true, class = "recoverable" }
    channels.team = { rooms = ["team:{id}"], class = "live", open = true }
    channels.score = { rooms = ["score:{id}"], open = true, class = "conflated" }`;
  return startNodes(defer, config, options);
}

export async function startNodes(defer, settings, { gracePeriod = "1s", env } = {}) {
  const config = `cluster.grace_period = "${gracePeriod}"\n${settings}`;
  const nodes = await startCluster(defer, 3, config, { hasFixedPorts: true, env });
  for (const node of nodes) {
    await until("all nodes vote", async () => (await node.api("GET", "/cluster/slots")).counted.length === 3, TIMEOUT_MS, 200);
  }
  return nodes;
}

/** Moves the owner of the broadcasts' slot to the front. A node that is alone, and lacks that slot, resets all its clients. */
export async function withBroadcastOwnerFirst(nodes) {
  await waitUntilReplicated(nodes);
  const views = await Promise.all(nodes.map((node) => node.api("GET", "/cluster/slots")));
  const index = views.findIndex(({ slots }) => slots[BROADCAST_SLOT].owned);
  return [nodes[index], ...nodes.toSpliced(index, 1)];
}

/** Connects a client that reconnects. It records its lost rooms, and whether each reconnect has recovered. */
export async function connectMember(node, user, ...rooms) {
  const socket = await connectClient(node, await node.session(user), { reconnection: true, reconnectionDelay: 200, reconnectionDelayMax: 500 });
  for (const [channel, id] of rooms.map((room) => room.split(":"))) await subscribe(socket, channel, { id });
  Object.assign(socket, { lostRooms: [], recoveries: [] });
  socket.on("rooms:lost", ({ rooms }) => socket.lostRooms.push(...rooms));
  return socket.on("connect", () => socket.recoveries.push(socket.recovered));
}

export function waitForDeadPeers(node, count) {
  const deadCount = async () => (await node.api("GET", "/cluster")).peers.filter((it) => !it.alive).length;
  return until(`${count} peers are dead`, async () => (await deadCount()) === count, TIMEOUT_MS, 100);
}

/**
 * Emits a volatile note until `hasArrived`. It follows the node's held frames. A node's first events after an outage can
 * be lost, which would make their clients reconnect unless they are volatile.
 */
export function emitUntil(node, room, data, hasArrived) {
  const emit = () => node.api("POST", "/emit", { room, event: "note", data, volatile: true });
  return until(`${data} arrives`, () => emit().then(hasArrived), TIMEOUT_MS, 200);
}

/** Emits a note, with retries. */
export function emitNote(node, room, data) {
  const body = { room, event: "note", data, id: `${room} ${data}` };
  return until("the emit succeeds", async () => (await node.request("POST", "/api/v1/emit", body)).ok, TIMEOUT_MS);
}
