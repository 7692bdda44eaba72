// Performs each kind of step on the node and on the model, and compares the replies.
import assert from "node:assert/strict";
import { once } from "../../clients/lib/check.mjs";
import { roomsOf } from "../../clients/lib/clients.mjs";
import { TIMEOUT_MS } from "./clients.mjs";
import { SUBSCRIPTION_LIMIT } from "./config.mjs";
import { CLIENT_EVENTS } from "./generate.mjs";
import { Memberships } from "./model.mjs";
import { BACKEND, fits, grantedRooms, hasHook, mayRead, maySend, requestedRooms, validRooms } from "./rules.mjs";
import { waitFor } from "./traffic.mjs";

/** The room of sockets whose linked server forwards their live events. See docs/link.md. */
const SERVER_DELIVERY = "\u0001\u0001server-delivery";

export async function subscribe(scenario, client, step) {
  const { running, traffic } = scenario;
  const { request, refusing, manner } = step;
  const { login, memberships } = client;
  const rooms = requestedRooms(request, login);
  // The rules leave open whether a member's earlier grants count for a request through another channel.
  const mayReadWith = (room, grants) => mayRead(running, login, room, [request.channel, ...grants]);
  if (rooms.some((room) => mayReadWith(room, []) !== mayReadWith(room, memberships.grantsOf(room)))) return;
  await traffic.addRooms(rooms);
  if (manner === "unacknowledged" && grantedRooms(running, login, request, refusing).length === 0) {
    scenario.activity = "refusal without an acknowledgement";
    return once(client.socket.emit(`subscribe:${request.channel}`, request.params), "error", TIMEOUT_MS);
  }
  const pending = predict(scenario, client, request, refusing === "snapshot" ? undefined : refusing);
  const loadsSnapshot = pending.length > 0 && hasHook(running, "snapshot", request.channel);
  if (loadsSnapshot) scenario.activity = `subscribe with a ${refusing === "snapshot" ? "refused " : ""}snapshot`;
  if (loadsSnapshot && ["delayed", "interrupted"].includes(manner)) return subscribeSlowly(scenario, client, step, pending);
  applyReply(scenario, client, step, await client.subscribe(request));
}

/** Holds the snapshot back, and checks that the subscription gives nothing meanwhile. */
async function subscribeSlowly(scenario, client, step, rooms) {
  const { hook, traffic } = scenario;
  scenario.activity = "subscribe with a pending snapshot";
  hook.holdsNextSnapshot = true;
  let reply;
  const replied = client.subscribe(step.request).then((it) => (reply = it), () => (reply = { error: "no reply" }));
  await waitFor("the snapshot hook is called", () => hook.release || reply);
  assert.ok(hook.release, `lock-out: ${JSON.stringify(reply)}`);
  // The node may hold back a member's events too, so that they follow the snapshot.
  const added = rooms.filter((room) => !client.memberships.has(room));
  for (const room of added) for (const event of CLIENT_EVENTS) await send(scenario, client, { room, event });
  await traffic.probe(added, client);
  if (step.manner === "interrupted") await drop(scenario, client);
  hook.release();
  await replied;
  if (!client.isOnline) return reconnect(scenario, client, {});
  applyReply(scenario, client, step, reply);
  if (reply.ok) for (const room of added) traffic.expect(client, traffic.eventsOf(room).slice(-1));
}

export async function openStream(scenario, client, { request, refusing }) {
  if (client.isOnline) await drop(scenario, client);
  client.setQuery(request);
  forgetSocket(client);
  await reconnect(scenario, client, { refusing });
}

export async function unsubscribe({ running }, client, { request }) {
  const isNumbered = client.kind === "numbered";
  const rooms = isNumbered ? grantedRooms(running, client.login, request) : validRooms(request, client.login);
  const reply = await (isNumbered ? client.request("rooms:leave", rooms) : client.request(`unsubscribe:${request.channel}`, request.params));
  assert.ok(reply.ok, JSON.stringify(reply));
  for (const room of rooms) client.memberships.leave(room);
}

export async function send({ running, traffic }, client, { room, event }) {
  const { login, memberships } = client;
  const isAllowedWith = (grants) => memberships.has(room) && maySend(running, login, room, grants, event);
  const isAllowed = isAllowedWith(memberships.grantsOf(room));
  const data = traffic.nameClientEvent(event, room);
  const { ok } = await client.request(event, { room, data });
  assert.ok(ok || !isAllowed, `lock-out: cannot send ${data}`);
  assert.ok(!ok || isAllowed, `leak: sent ${data}${isAllowedWith([BACKEND]) ? " past a hook" : ""}`);
  if (!ok) return;
  for (const member of traffic.membersOf(room)) if (member !== client) traffic.expect(member, [data]);
}

export async function refresh(scenario, client, { claims }) {
  const { callCount } = scenario.hook;
  const { rooms } = client.memberships;
  Object.assign(client.login, claims);
  const { left } = await client.request("auth:refresh", client.auth);
  client.memberships.recheck(scenario.running, client.login);
  compareRooms(scenario, client, rooms.filter((room) => !left.includes(room)), client.memberships.rooms);
  assert.equal(scenario.hook.callCount, callCount, "a refresh called the hook");
}

export async function join({ node, namespace, running, traffic }, client, { room, viaServer }) {
  if (viaServer) await client.request("join", room);
  else await node.api("POST", `/rooms/${encodeURIComponent(room)}/join`, { namespace, sockets: [client.id] });
  if (client.isOnline && !isDefined(running, room)) client.hadUndefinedRoom = true;
  const isNew = !client.memberships.has(room);
  // As in Socket.IO, a member's `socket.join` has no effect.
  if (viaServer && !isNew) return;
  client.memberships.assign(running, client.login, room);
  if (viaServer) client.memberships.fromServer.add(room);
  if (isNew) traffic.expectArrival(client, room);
}

export async function remove(scenario, client, { room, viaServer }) {
  const { node, namespace } = scenario;
  if (viaServer) await client.request("leave", room);
  else await node.api("POST", `/rooms/${encodeURIComponent(room)}/leave`, { namespace, sockets: [client.id] });
  if (!isKeptByServer(scenario, client)) client.memberships.remove(room);
  if (client.isOnline && client.socket && client.credential) await fillQuota(scenario, client);
}

/** Checks that only a user's current rooms count against the subscription limit. */
export async function fillQuota({ clients, generator }, client) {
  const held = new Set(clients.filter((it) => it.isOnline && it.userId === client.userId).flatMap((it) => it.memberships.rooms));
  const ids = Array.from({ length: SUBSCRIPTION_LIMIT - held.size }, (_, index) => String(index));
  for (const action of ["subscribe", "unsubscribe"]) {
    const { ok, error, rejected = [] } = await client.request(`${action}:${generator.prefix}filler`, { ids });
    assert.ok(ok && rejected.length === 0, `lock-out: cannot ${action} with ${held.size} other rooms: ${JSON.stringify(error ?? rejected)}`);
  }
}

export async function drop({ node, server, namespace, generator }, client) {
  client.drop();
  client.isOnline = false;
  await waitFor("the socket is gone", async () => (await node.request("GET", `/api/v1/sockets/${client.id}`)).status === 404);
  if (generator.isLinked) await waitFor("the server's socket is gone", () => !server.of(namespace).sockets.has(client.id));
  const { rooms, fromServer } = client.memberships;
  client.recordedRooms = rooms;
  if (generator.serverRecovers && !rooms.every((room) => fromServer.has(room))) forgetSocket(client);
}

export async function reconnect(scenario, client, { claims, refusing }) {
  const { node, running, traffic, hook } = scenario;
  // Nothing proves what a client has missed in a room whose channel a reload has deleted.
  const hasUndefinedRoom = client.hadUndefinedRoom || !client.recordedRooms.every((room) => isDefined(running, room));
  if (hasUndefinedRoom && !scenario.generator.isLinked) forgetSocket(client);
  const { login, memberships, query, canRecover } = client;
  const { callCount } = hook;
  Object.assign(login, claims);
  if (query) await traffic.addRooms(requestedRooms(query, login));
  const greeting = await client.connect();
  assert.ok(Boolean(greeting?.recovered) === canRecover, canRecover ? "lock-out: not recovered" : "leak: recovered an ended session");
  client.isOnline = client.canRecover = Boolean(greeting);
  if (scenario.generator.serverRecovers) for (const room of memberships.rooms) memberships.assign(running, login, room);
  else memberships.recheck(running, login);
  traffic.expectRecovery(client, canRecover);
  if (!query) assert.equal(hook.callCount, callCount, "a recovery called the hook");
  else if (canRecover) applyResumedQuery(scenario, client, refusing);
  else applyReply(scenario, client, { request: query, refusing }, greeting?.subscriptions[query.channel] ?? {});
  if (!canRecover) return;
  const rooms = await roomsOf(node, client);
  compareRooms(scenario, client, rooms.filter((room) => room !== SERVER_DELIVERY), memberships.rooms);
}

/** Reconnects with another user's login and the previous user's recovery id. */
export async function switchUser(scenario, client, { user }) {
  client.login.user = user;
  forgetSocket(client);
  await client.logIn();
  await reconnect(scenario, client, {});
}

export async function logOut(scenario, client, { isEverywhere }) {
  const { node, clients } = scenario;
  const userPath = `/users/${encodeURIComponent(client.userId)}`;
  const loginPath = client.session ? `/sessions/${encodeURIComponent(client.session.sessionID)}` : `${userPath}/devices/${client.device}`;
  await node.api("DELETE", isEverywhere ? `${userPath}/sessions` : loginPath);
  for (const ended of isEverywhere ? clients.filter((it) => it.userId === client.userId) : [client]) {
    if (ended.isOnline) await waitFor(`${ended.name} is disconnected`, () => !ended.isConnected);
    await replaceEndedLogin(scenario, ended);
  }
}

export async function replaceEndedLogin(scenario, client) {
  if (!isKeptByServer(scenario, client)) forgetSocket(client);
  await client.logIn();
}

/** Returns whether removals and logouts miss the client. See "Removing a user" in docs/auth.md. */
function isKeptByServer({ generator }, client) {
  return generator.serverRecovers && !client.isOnline;
}

function forgetSocket(client) {
  Object.assign(client, { isOnline: false, canRecover: false, memberships: new Memberships(), recordedRooms: [], hadUndefinedRoom: false });
}

function isDefined({ channels }, room) {
  return channels.some(({ pattern }) => fits({ pattern }, room));
}

function predict({ running }, { login }, request, refusing) {
  const { history } = running.channels.find(({ name }) => name === request.channel);
  return request.wantsHistory && !history ? [] : grantedRooms(running, login, request, refusing);
}

function applyReply(scenario, client, { request, refusing }, reply) {
  const { running, traffic, trace } = scenario;
  trace.push(`  reply ${JSON.stringify(reply)}`);
  const rooms = predict(scenario, client, request, refusing);
  // Replies in a linked namespace do not name rooms, so only the next probe verifies those.
  if (!scenario.generator.isLinked) compareRooms(scenario, client, reply.rooms ?? [], rooms);
  // The hook's snapshot lists the values that it covers.
  const covered = hasHook(running, "snapshot", request.channel) ? reply.joined : undefined;
  assert.deepEqual(reply.snapshot, covered, `the snapshot covers ${reply.snapshot} instead of ${covered}`);
  for (const room of rooms) {
    const isRepeated = client.memberships.has(room) && client.kind !== "numbered";
    client.memberships.grant(room, request.channel);
    if (traffic.roomClass === "conflated") traffic.allow(client, traffic.eventsOf(room).slice(-1));
    if (isRepeated) continue;
    traffic.expectArrival(client, room);
    if (request.wantsHistory) traffic.expect(client, traffic.eventsOf(room));
  }
}

function applyResumedQuery(scenario, client, refusing) {
  const { traffic } = scenario;
  const { query, memberships } = client;
  for (const room of predict(scenario, client, query, refusing)) {
    if (memberships.has(room) || memberships.removed.has(room)) continue;
    scenario.activity = "resume with a new room";
    memberships.grant(room, query.channel);
    traffic.expectArrival(client, room);
    if (query.wantsHistory) traffic.allow(client, traffic.eventsOf(room));
  }
}

function compareRooms({ running }, { login }, actual, expected) {
  const extra = actual.find((room) => !expected.includes(room));
  if (extra) assert.fail(`leak: has ${extra} ${mayRead(running, login, extra, [BACKEND]) ? "without a grant" : "against a pattern's claims"}`);
  const missing = expected.find((room) => !actual.includes(room));
  assert.ok(!missing, `lock-out: lacks ${missing}`);
}
