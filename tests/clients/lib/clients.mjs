// Socket.IO clients of the nodes that node.mjs starts.
import assert from "node:assert/strict";
import { io } from "socket.io-client";
import { until } from "./check.mjs";

export async function userOf(node, socket) {
  return (await node.api("GET", `/sockets/${socket.id}`)).userId;
}

/** Returns the rooms of a socket, without those that every socket is in. */
export async function roomsOf(node, socket) {
  const { rooms, userId } = await node.api("GET", `/sockets/${socket.id}`);
  return rooms.filter((room) => room !== socket.id && room !== `user:${userId}`).sort();
}

/** Creates a client that does not reconnect by itself. `socket.notes` collects the events named `note`. */
export function createClient(node, auth, options = {}) {
  const socket = io(node.url, { auth, forceNew: true, reconnection: false, transports: ["websocket"], ...options });
  socket.notes = [];
  socket.on("note", (note) => socket.notes.push(note));
  node.defer(() => socket.close());
  return socket;
}

export async function connectClient(node, auth, options) {
  const socket = createClient(node, auth, options);
  assert.equal(await outcomeOf(socket), "connected", node.log);
  return socket;
}

/** Tries a login. Returns its user id, or the outcome with a leading `!`. */
export async function tryLogin(node, auth, options) {
  const socket = createClient(node, auth, options);
  const outcome = await outcomeOf(socket);
  const result = outcome === "connected" ? await userOf(node, socket) : `!${outcome}`;
  socket.close();
  return result;
}

/** Connects an offline client to `node`, and returns the outcome. */
export function reconnect(node, socket) {
  socket.io.uri = node.url;
  // The engine stores the first address in the manager's options.
  const { hostname, port } = new URL(node.url);
  Object.assign(socket.io.opts, { hostname, port });
  return outcomeOf(socket.connect());
}

/** Cuts a client's connection, and waits until the node has noticed. */
export async function takeOffline(node, socket) {
  const path = `/api/v1/sockets/${socket.id}`;
  socket.io.engine.close();
  await until("the socket is gone", async () => (await node.request("GET", path)).status === 404);
}

/** Resolves to `connected`, the code of a rejection, or the reason for which the node closed the transport. */
export function outcomeOf(socket) {
  return new Promise((resolve) => {
    socket.once("connect", () => resolve("connected"));
    socket.once("connect_error", (error) => resolve(error.data?.code ?? error.message));
    socket.once("disconnect", (reason, details) => resolve(details?.context?.reason?.toString() ?? reason));
  });
}

/** Subscribes, and returns the joined values or the error's code. */
export async function subscribe(socket, channel, params = {}) {
  const { joined, error } = await socket.emitWithAck(`subscribe:${channel}`, params);
  return joined ?? error.code;
}
