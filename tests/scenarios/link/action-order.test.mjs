// A server's requests and events reach another server after its earlier joins, leaves and disconnects, and before its later ones.
// The Redis adapter publishes all of them in order on one connection (@socket.io/redis-adapter, lib/index.ts).
// needs: nodes=2
import assert from "node:assert/strict";
import { check, once, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient } from "../../clients/lib/clients.mjs";
import { API_KEY, startCluster } from "../../clients/lib/node.mjs";
import { installed } from "../../clients/link/installed.mjs";

const { Server } = await installed();

const CONFIG = `
[[namespaces]]
name = "/"
linked = true
`;
const ROUND_COUNT = 50;

for (const size of [1, 2]) {
  check(`${size} node(s): messages keep their place among socket actions`, async (defer) => {
    const nodes = await startCluster(defer, size, CONFIG);
    const link = (node) => new Server({ tidings: node.privateUrl, key: API_KEY, application: "app" });
    const [holder, sender] = [link(nodes[0]), link(nodes.at(-1))];
    defer(() => Promise.all([holder.close(), sender.close()]));
    holder.on("connection", () => {});
    holder.on("count", (room, respond) => respond(holder.sockets.adapter.rooms.get(room)?.size ?? 0));
    for (const server of [holder, sender]) {
      await until("the servers have met", async () => (await server.sockets.adapter.serverCount()) === 2, 30_000);
    }

    /** Emits `event` to the room, and counts its members with each kind of request. */
    const observe = (event) => {
      sender.to("room").emit(event);
      return Promise.all([
        sender.in("room").fetchSockets().then((sockets) => sockets.length),
        sender.serverSideEmitWithAck("count", "room").then(([count]) => count),
        sender.sockets.adapter.allRooms().then((rooms) => Number(rooms.has("room"))),
      ]);
    };

    for (const close of [false, true]) {
      const session = await nodes[0].session(`user-${close}`);
      const [[socket]] = await Promise.all([once(holder, "connection"), connectClient(nodes[0], session)]);
      const outgoing = [];
      socket.onAnyOutgoing((event) => outgoing.push(event));
      await socket.conn.link.barrier();

      for (let round = 1; round <= ROUND_COUNT; round++) {
        sender.socketsJoin("room");
        const inside = observe("inside");
        if (round < ROUND_COUNT) sender.socketsLeave("room");
        else sender.disconnectSockets(close);
        assert.deepEqual(await Promise.all([inside, observe("outside")]), [[1, 1, 1], [0, 0, 0]]);
      }
      assert.deepEqual(outgoing, Array(ROUND_COUNT).fill("inside"));
    }
  });
}

await runChecks();
