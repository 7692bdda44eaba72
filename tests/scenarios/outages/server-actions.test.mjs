// A node that was cut off beyond the grace period catches up on linked servers' actions, and so do its adapters.
// needs: namespaces, nodes=3
import assert from "node:assert/strict";
import { connectClient as connectToServer, startServer } from "../../clients/adapter/support.mjs";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { roomsOf } from "../../clients/lib/clients.mjs";
import { API_KEY } from "../../clients/lib/node.mjs";
import { cutOff } from "../http-api/cluster.mjs";
import { connectMember, emitUntil, startNodes, TIMEOUT_MS, waitForDeadPeers } from "./support.mjs";

process.env.TIDINGS_API_KEY = API_KEY;
const LIVE_ONLY = `
  namespaces = [{ name = "/" }, { name = "/app", linked = true }]
  channels.team = { rooms = ["team:{id}"], class = "live", open = true }`;

async function start(defer) {
  const [node, other, away] = await startNodes(defer, LIVE_ONLY, { gracePeriod: "0s" });
  const waitForOutage = async () => {
    for (const [it, count] of [[node, 1], [other, 1], [away, 2]]) await waitForDeadPeers(it, count);
  };
  return { node, away, waitForOutage };
}

check("a server's actions take effect, also those from before the outage was noticed", async (defer) => {
  const { node, away, waitForOutage } = await start(defer);
  const { io, linked } = await startServer(defer, "server", { tidings: node.privateUrl });
  await linked;
  const [ann, early, late, banned] = await Promise.all(["ann", "early", "late", "banned"].map((it) => connectMember(away, it, "team:a")));
  const invited = await connectMember(away, "invited");
  const repair = cutOff(away);
  io.in("user:early").socketsLeave("team:a");
  await waitForOutage();
  await until("the first removal has gone unconfirmed", async () => (await node.metrics()).match(/^tidings_ordering_timeouts_total.* [1-9]/m));
  io.in("user:late").socketsLeave("team:a");
  io.in("user:banned").disconnectSockets();
  io.in("user:invited").socketsJoin("team:a");
  const own = await connectMember(node, "own", "team:a");
  io.in("user:own").socketsLeave("team:a");
  await until("the server's node has the actions", () => own.lostRooms.length > 0);
  repair();
  await emitUntil(node, "team:a", "later", () => ann.notes.length > 0 && invited.notes.length > 0);
  assert.deepEqual([await roomsOf(away, early), await roomsOf(away, late), banned.active], [[], [], false]);
  assert.deepEqual([early.notes, late.notes, banned.notes], [[], [], []]);
});

check("a missed join yields to the removals that followed it", async (defer) => {
  const { node, away, waitForOutage } = await start(defer);
  const names = ["kept", "byId", "atItsNode", "byRoom", "left"];
  const [kept, byId, atItsNode, byRoom, left] = await Promise.all(names.map((it) => connectMember(away, it)));
  const repair = cutOff(away);
  await waitForOutage();
  await node.api("POST", "/rooms/team:a/join", { users: ["kept", "byId", "atItsNode", "left"] });
  await node.api("POST", "/rooms/team:b/join", { users: ["byRoom"] });
  await node.api("POST", "/rooms/team:a/leave", { sockets: [byId.id] });
  await away.api("POST", "/rooms/team:a/leave", { sockets: [atItsNode.id] });
  await node.api("POST", "/rooms/team:b/leave", { rooms: ["team:b"] });
  for (const event of ["subscribe:team", "unsubscribe:team"]) await left.emitWithAck(event, { id: "a" });
  repair();
  await emitUntil(node, "team:a", "later", () => kept.notes.length > 0);
  // Its node does not know which room it has left.
  await until("the last client has started over", () => left.recoveries.length > 0, TIMEOUT_MS);
  assert.deepEqual(await Promise.all([byId, atItsNode, byRoom, left].map((it) => roomsOf(away, it))), [[], [], [], []]);
  assert.deepEqual([kept, byId, atItsNode, byRoom, left].map((it) => it.recoveries.map(Boolean)), [[], [], [], [], [false]]);
});

check("a backend's removal reaches the adapter of a node that returns", async (defer) => {
  const { node, away, waitForOutage } = await start(defer);
  const server = await startServer(defer, "adapter", { tidings: away.privateUrl });
  await server.linked;
  const [ann, eve] = [await connectToServer(defer, server), await connectToServer(defer, server)];
  for (const { socket } of [ann, eve]) socket.join("plan");
  const repair = cutOff(away);
  await waitForOutage();
  assert.deepEqual(await node.api("POST", "/rooms/plan/leave", { sockets: [eve.socket.id] }), { sockets: 0 });
  repair();
  await emitUntil(node, "plan", "later", () => ann.received.length > 0);
  assert.deepEqual([eve.socket.rooms.has("plan"), eve.received], [false, []]);
});

await runChecks({ deadlineMs: 3 * TIMEOUT_MS });
