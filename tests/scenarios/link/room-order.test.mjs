// Broadcasts keep their order with joins, leaves and disconnects, also in a recoverable room that another node owns.
// In Socket.IO, `addAll` and `del` are synchronous (socket.io-adapter, lib/in-memory-adapter.ts), and the Redis adapter publishes
// socket actions and broadcasts in order on one connection (@socket.io/redis-adapter, lib/index.ts).
// needs: nodes=3
import assert from "node:assert/strict";
import { Emitter } from "@socket.io/redis-emitter";
import Redis from "ioredis";
import { check, once, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient } from "../../clients/lib/clients.mjs";
import { API_KEY, atExit, startCluster } from "../../clients/lib/node.mjs";
import { installed } from "../../clients/link/installed.mjs";

process.env.TIDINGS_API_KEY = API_KEY;
const { Server } = await installed();

const CONFIG = `
[listen]
redis = "127.0.0.1:0"
[channels.orders]
rooms = ["orders:{id}"]
open = true
class = "recoverable"
[[namespaces]]
name = "/"
linked = true
`;
const ROOM_COUNT = 20;

const nodes = await startCluster(atExit, 3, CONFIG);
const link = (...nodes) => new Server({ tidings: nodes.map((node) => node.privateUrl) });
const isLinkedToAll = process.argv.includes("--all-nodes");
// The first link that comes up appends the server's events. It must not be that of the clients' node.
if (isLinkedToAll) nodes[0].child.kill("SIGSTOP");
const local = isLinkedToAll ? link(...nodes) : link(nodes[0]);
// Without a `connection` handler, this server gets no clients. With the same list of nodes, it would be another application.
const remote = isLinkedToAll ? link(...nodes.toReversed()) : link(nodes[1]);
await Promise.all([local, remote].map((server) => once(server.engine, "linked")));
nodes[0].child.kill("SIGCONT");
local.on("connection", () => {});
remote.on("joined", (room) => remote.to(room).emit("note", room));
for (const server of [local, remote]) {
  await until("the servers have met", async () => (await server.of("/").adapter.serverCount()) === 2, 30_000);
}
const hasAllOwners = async () => new Set((await nodes[0].api("GET", "/cluster/slots")).slots.map((slot) => slot.owner)).size === 3;
await until("every node owns slots", hasAllOwners, 30_000);

let lastUserId = 0;
async function connect() {
  const session = await nodes[0].session(`user-${++lastUserId}`);
  const [[socket], client] = await Promise.all([once(local, "connection"), connectClient(nodes[0], session)]);
  return { socket, client, userId: session.userId };
}

/** Joins rooms, and waits for an event in each. The rooms' earlier events have then arrived too. */
async function joinAndFlush({ socket, client }, rooms) {
  let count = 0;
  client.on("flush", () => count++);
  socket.join(rooms);
  for (const room of rooms) local.to(room).emit("flush");
  await until("every room delivers", () => count === rooms.length);
}

const JOINS = {
  "join and emit": (socket, room) => {
    socket.join(room);
    local.to(room).emit("note", room);
  },
  "join and serverSideEmit": (socket, room) => {
    socket.join(room);
    local.serverSideEmit("joined", room);
  },
  "join and an event to the client": (socket, room) => {
    socket.join(room);
    socket.emit("joined", room);
  },
  "socketsJoin and emit on another node": (socket, room) => {
    remote.in(socket.id).socketsJoin(room);
    remote.to(room).emit("note", room);
  },
};

for (const [index, [name, joinAndEmit]] of Object.entries(JOINS).entries()) {
  check(name, async () => {
    const { socket, client } = await connect();
    client.on("joined", (room) => remote.to(room).emit("note", room));
    const rooms = Array.from({ length: 2 * ROOM_COUNT }, (_, number) => `orders:${index}-${number}`);
    const receives = (room) => until(`the event of ${room} arrives`, () => client.notes.includes(room));
    for (const room of rooms.slice(0, ROOM_COUNT)) {
      joinAndEmit(socket, room);
      await receives(room);
    }
    for (const room of rooms.slice(ROOM_COUNT)) joinAndEmit(socket, room);
    for (const room of rooms) await receives(room);
    assert.equal(client.notes.length, rooms.length);
  });
}

// Each entry is the server that emits before the leave, and the leave with the emit after it.
const LEAVES = {
  "leave and emit": [local, (socket, room) => {
    socket.leave(room);
    local.to(room).emit("note", "late");
  }],
  "leave and serverSideEmit": [local, (socket, room) => {
    socket.leave(room);
    local.serverSideEmit("left", room);
  }],
  "socketsLeave and emit": [local, (socket, room) => {
    local.in(socket.id).socketsLeave(room);
    local.to(room).emit("note", "late");
  }],
  "socketsLeave and emit on another node": [remote, (socket, room) => {
    remote.in(socket.id).socketsLeave(room);
    remote.to(room).emit("note", "late");
  }],
};
remote.on("left", (room) => remote.to(room).emit("note", "late"));

for (const [index, [name, [sender, leaveAndEmit]]] of Object.entries(LEAVES).entries()) {
  check(name, async () => {
    const rooms = Array.from({ length: 2 * ROOM_COUNT }, (_, number) => `orders:left-${index}-${number}`);
    const [leaver, witness] = [await connect(), await connect()];
    for (const member of [leaver, witness]) await joinAndFlush(member, rooms);
    for (const [number, room] of rooms.entries()) {
      sender.to(room).emit("note", room);
      leaveAndEmit(leaver.socket, room);
      if (number < ROOM_COUNT) await until("the witness has both events", () => witness.client.notes.length === 2 * (number + 1));
    }
    await until("the witness has all events", () => witness.client.notes.length === 2 * rooms.length);
    await joinAndFlush(leaver, [`orders:end-${index}`]);
    assert.deepEqual(leaver.client.notes.toSorted(), rooms.toSorted());
  });
}

const emitter = new Emitter(new Redis(nodes[1].emitterUrl));
const DISCONNECTS = {
  "emit and disconnect": ({ socket }, room) => {
    local.to(room).emit("note", room);
    socket.disconnect();
  },
  "emit and disconnectSockets on another node": (_, room) => {
    remote.to(room).emit("note", room);
    remote.in(room).disconnectSockets();
  },
  "emit and disconnectSockets through the Redis port of another node": (_, room) => {
    // A backlog delays the last event.
    for (let number = 0; number < 50; number++) emitter.to(room).emit("filler", "x".repeat(2000));
    emitter.to(room).emit("note", room);
    emitter.in(room).disconnectSockets();
  },
  "emit and disconnect through the API of another node": async ({ userId }, room) => {
    await nodes[1].emit(room, room);
    await nodes[1].api("POST", `/users/${userId}/disconnect`, {});
  },
};

for (const [index, [name, emitAndDisconnect]] of Object.entries(DISCONNECTS).entries()) {
  check(name, async () => {
    for (let number = 0; number < ROOM_COUNT / 2; number++) {
      const [member, room] = [await connect(), `orders:closed-${index}-${number}`];
      await joinAndFlush(member, [room]);
      await Promise.all([once(member.client, "disconnect"), emitAndDisconnect(member, room)]);
      assert.deepEqual(member.client.notes, [room], `expected one event of ${room}\n${nodes.map((node) => node.log).join("\n")}`);
    }
  });
}

if (isLinkedToAll) {
  check("a join on a frozen node does not keep messages from other servers", async () => {
    const { socket } = await connect();
    nodes[0].child.kill("SIGSTOP");
    socket.join("orders:frozen");
    local.serverSideEmit("after the join");
    await once(remote, "after the join").finally(() => nodes[0].child.kill("SIGCONT"));
  });
}

check("a frozen node does not keep events from the other nodes' clients", async () => {
  const { socket, client } = await connect();
  nodes[2].child.kill("SIGSTOP");
  for (let number = 0; number < ROOM_COUNT; number++) {
    local.socketsJoin(`orders:late-${number}`);
    socket.emit("note", number);
  }
  await until("all events arrive", () => client.notes.length === ROOM_COUNT);
  if (!isLinkedToAll) await until("the node logs the timeout", () => nodes[0].log.includes("may take effect out of order"));
});

await runChecks({ isSerial: true });
