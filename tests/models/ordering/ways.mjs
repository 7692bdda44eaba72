// The ways into a node. Each is a function that sends commands with global names, and resolves once
// they are confirmed, if possible with one `{ hasFailed?, unreachable? }` for each.
import assert from "node:assert/strict";
import { Emitter } from "@socket.io/redis-emitter";
import Redis from "ioredis";
import { operator } from "../../clients/lib/admin.mjs";
import { sleep, until } from "../../clients/lib/check.mjs";
import { API_KEY } from "../../clients/lib/node.mjs";
import { isRecoverable, roomsOf } from "./program.mjs";
import { ADMIN_LOGIN } from "./setup.mjs";

const STORE_TIMEOUT_MS = 30_000;
/** Exceeds the threshold for compression. */
const PADDING = "x".repeat(1100);

const dataOf = ({ id }) => (id % 4 === 0 ? { id, padding: PADDING } : { id });
const bodyOf = (emit) => ({ rooms: emit.targets, except: emit.except, volatile: emit.volatile, event: "note", data: dataOf(emit) });

export async function openWays(fleet) {
  const { backendNode: node, setup } = fleet;
  return {
    http: (commands) => Promise.all(commands.map((command) => sendRequest(node, command))),
    batch: (commands) => sendBatch(node, commands),
    stream: (commands) => sendStream(node, commands),
    redis: (commands) => sendToRedisPort(node, commands),
    hook: sendHookResponse,
    link: setup.link && (await openLink(fleet)),
    broken: setup.broken && (await openBreakingLink(fleet)),
    admin: setup.admin && (await openAdminUi(fleet)),
  };
}

function parseResult({ error, kept, unreachable }) {
  assert.ok(!error || error.code === "unavailable", error?.message);
  return {
    hasFailed: Boolean(error) || kept === false || undefined,
    unreachable: unreachable?.map((name) => Number(/node-(\d)/.exec(name)[1])),
  };
}

function routeOf(command) {
  const { type, room, users, client, target, close } = command;
  if (type === "emit") return ["POST", "/emit", bodyOf(command)];
  if (type === "disconnect") return ["POST", `${client ? `/sockets/${client.id}` : `/users/${users[0]}`}/disconnect`, { close }];
  if (type === "logout") {
    if (!client) return ["DELETE", `/users/${users[0]}/sessions`];
    if (client.login === "token") return ["DELETE", `/users/${client.userId}/devices/${client.name}`];
    return ["DELETE", `/sessions/${encodeURIComponent(client.auth.sessionID)}`];
  }
  return ["POST", `/rooms/${room}/${type}`, users ? { users } : { [client ? "sockets" : "rooms"]: [target] }];
}

async function sendRequest(node, command) {
  const [method, path, body] = routeOf(command);
  const response = await node.request(method, `/api/v1${path}`, body);
  const result = JSON.parse((await response.text()) || "{}");
  const isAlreadyGone = response.status === 404 && command.client;
  return isAlreadyGone ? {} : parseResult(result);
}

async function sendBatch(node, commands) {
  const response = await (await node.request("POST", "/api/v1/emit/batch", commands.map(bodyOf))).json();
  return commands.map((_, position) => parseResult(response.results?.[position] ?? response));
}

async function sendStream(node, commands) {
  const body = commands.map((command) => `${JSON.stringify(bodyOf(command))}\n`).join("");
  const headers = { authorization: `Bearer ${API_KEY}` };
  const response = await fetch(`${node.privateUrl}/api/v1/emit/stream`, { method: "POST", headers, body });
  return (await response.text()).trim().split("\n").map((line) => parseResult(JSON.parse(line)));
}

/** Calls the methods that a Redis emitter and a server have in common. */
function broadcast(io, command) {
  const { type, targets, room, except, volatile, close } = command;
  const selection = io.to(targets).except(except);
  if (type === "emit") (volatile ? selection.volatile : selection).emit("note", dataOf(command));
  if (type === "join") selection.socketsJoin(room);
  if (type === "leave") selection.socketsLeave(room);
  if (type === "disconnect") selection.disconnectSockets(close);
}

async function sendToRedisPort(node, commands) {
  const redis = new Redis(node.emitterUrl, { retryStrategy: null, enableReadyCheck: false });
  const replies = [];
  const emitter = new Emitter({ publish: (...args) => replies.push(redis.publish(...args)) });
  for (const command of commands) broadcast(emitter, command);
  const counts = await Promise.all(replies).finally(() => redis.disconnect());
  return counts.map((count, position) => (count === 0 && commands[position].type === "emit" ? { hasFailed: true } : {}));
}

async function sendHookResponse(commands, client) {
  const actions = commands.map((it) => ({ [it.type]: it.type === "emit" ? bodyOf(it) : (it.room ?? it.close) }));
  const response = await client.request("perform", actions);
  // This error replaces the acknowledgement if an emit was not kept, and does not say which.
  const results = commands.map(({ type }) => (type === "emit" ? { hasFailed: true } : {}));
  if (response?.error?.code === "unavailable" && results.some((it) => it.hasFailed)) return results;
  assert.ok(response?.ok || commands.at(-1).type === "disconnect", "a hook's response was not acknowledged");
}

/** Stands in for a response: a later event has reached all nodes, and the emits are stored. */
async function confirm(fleet, commands, emit) {
  await fleet.sendMarker(emit);
  await waitUntilStored(fleet, commands);
}

async function waitUntilStored(fleet, commands) {
  const stored = commands.filter((it) => it.type === "emit" && !it.volatile);
  for (const [room, lastId] of new Map(stored.flatMap((it) => roomsOf(it).filter(isRecoverable).map((room) => [room, it.id])))) {
    const isStored = async () => {
      const { events } = await (await fleet.backendNode.request("GET", `/api/v1/rooms/${room}/history?order=newest`)).json();
      return events?.some(({ args }) => args[0]?.id === lastId);
    };
    await until("a recoverable emit is stored", isStored, STORE_TIMEOUT_MS);
  }
}

/** Starts two servers, because a single one takes its own clients for all that there are. */
async function openLink(fleet) {
  // Imported late, so that runs without this way need no installed package.
  const { startServer } = await import("../../clients/adapter/support.mjs");
  process.env.TIDINGS_API_KEY = API_KEY;
  const start = (nodes) => startServer(fleet.defer, fleet.setup.link, { tidings: nodes.map((it) => it.privateUrl).join() });
  const { io, linked } = await start([fleet.backendNode]);
  // The second server takes a linked namespace's clients on the other nodes.
  await Promise.all([linked, (await start(fleet.setup.linked ? fleet.nodes : [fleet.backendNode])).linked]);
  await until("the servers know each other", async () => (await io.of("/").adapter.serverCount()) === 2);
  return async (commands) => {
    for (const command of commands) broadcast(io, command);
    // Unlike an event for other clients, a request to the other server follows all of them.
    await io.in("nobody").fetchSockets();
    return confirm(fleet, commands, (room, ...event) => io.to(room).emit(...event));
  };
}

/** Starts a server whose link breaks before its emits reach the node, or before the node's replies return. */
async function openBreakingLink(fleet) {
  const { startServer, startTap } = await import("../../clients/adapter/support.mjs");
  process.env.TIDINGS_API_KEY = API_KEY;
  const tap = await startTap(fleet.defer, fleet.backendNode.privateUrl);
  const { io, linked } = await startServer(fleet.defer, "adapter", { tidings: tap.url });
  await linked;
  let isBreaking = false;
  return async (commands) => {
    for (const command of commands) broadcast(io, command);
    const breaks = !isBreaking;
    isBreaking = true;
    if (breaks) await (commands[0].id % 2 === 0 ? sleep(commands[0].id) : Promise.resolve()).then(tap.cut);
    await waitUntilStored(fleet, commands);
    if (breaks) isBreaking = false;
    // Unlike the history route, a response to an emit means that the node knows of the earlier commits.
    const rooms = [...new Set(commands.flatMap(roomsOf))];
    await fleet.backendNode.request("POST", "/api/v1/emit", { rooms, event: "fence" });
  };
}

async function openAdminUi(fleet) {
  const { socket } = await operator(fleet.backendNode.url, ADMIN_LOGIN, fleet.defer);
  socket.offAny();
  return (commands) => {
    for (const command of commands) {
      const { type, target, room, close } = command;
      if (type === "emit") socket.emit("emit", "/", target, "note", dataOf(command));
      else if (type === "disconnect") socket.emit("_disconnect", "/", close, target);
      else socket.emit(type, "/", room, target);
    }
    return confirm(fleet, commands, (bystanders, ...marker) => {
      // A marker could pass commands for other clients. A leave of their rooms ties it to them.
      const rooms = new Set(commands.map(({ target }) => target));
      for (const room of rooms) socket.emit("leave", "/", room, bystanders);
      socket.emit("emit", "/", bystanders, ...marker);
    });
  };
}
