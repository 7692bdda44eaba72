// A cluster whose outages outlast its grace period within seconds.
import { until } from "../../clients/lib/check.mjs";
import { connectClient, subscribe } from "../../clients/lib/clients.mjs";
import { startCluster } from "../../clients/lib/node.mjs";

export const TIMEOUT_MS = 40_000;

export function startChat(defer, options) {
  const config = `
    auth.mode = "session"
    channels.chat = { rooms = ["chat:{id}"], open = true, class = "recoverable" }
    channels.team = { rooms = ["team:{id}"], open = true }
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

/** Emits a note, with retries. */
export function emitNote(node, room, data) {
  const body = { room, event: "note", data, id: `${room} ${data}` };
  return until("the emit succeeds", async () => (await node.request("POST", "/api/v1/emit", body)).ok, TIMEOUT_MS);
}
