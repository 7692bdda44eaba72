// A broadcast that follows a join reaches the new member, also in a recoverable room that another node owns.
// In Socket.IO, `addAll` is synchronous (socket.io-adapter, lib/in-memory-adapter.ts), and the Redis adapter publishes
// `socketsJoin` and broadcasts in order on one connection (@socket.io/redis-adapter, lib/index.ts).
import assert from "node:assert/strict";
import { check, once, runChecks, until } from "../lib/check.mjs";
import { API_KEY, startCluster } from "../logins/node.mjs";
import { installed } from "./installed.mjs";

process.env.TIDINGS_API_KEY = API_KEY;
const { Server } = await installed();

const CONFIG = `
[channels.orders]
rooms = ["orders:{id}"]
class = "recoverable"
[[namespaces]]
name = "/"
linked = true
`;
const ROOM_COUNT = 20;

const nodes = await startCluster(() => {}, 3, CONFIG);
const link = (...nodes) => new Server({ tidings: nodes.map((node) => `http://${node.addresses.private}`) });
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

const SEQUENCES = {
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

for (const [index, [name, joinAndEmit]] of Object.entries(SEQUENCES).entries()) {
  check(name, async () => {
    const [[socket], client] = await Promise.all([once(local, "connection"), nodes[0].connect(await nodes[0].session(`user-${index}`))]);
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

check("a frozen node does not keep events from the other nodes' clients", async () => {
  const [[socket], client] = await Promise.all([once(local, "connection"), nodes[0].connect(await nodes[0].session("last"))]);
  nodes[2].child.kill("SIGSTOP");
  for (let number = 0; number < ROOM_COUNT; number++) {
    local.socketsJoin(`orders:late-${number}`);
    socket.emit("note", number);
  }
  await until("all events arrive", () => client.notes.length === ROOM_COUNT);
});

await runChecks({ concurrency: 1 });
