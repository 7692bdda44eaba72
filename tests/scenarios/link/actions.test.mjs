// `socketsJoin`, `socketsLeave` and `disconnectSockets` reach the same clients as an emit, also from a server that is
// alone, closed or exiting, and do not undo what the server does next.
// needs: nodes=2
import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { connectClient as connectToServer, eventsUntilEnd, startServer, WAYS } from "../../clients/adapter/support.mjs";
import { check, collect, once, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, roomsOf, subscribe } from "../../clients/lib/clients.mjs";
import { API_KEY, spawnChild, startCluster } from "../../clients/lib/node.mjs";

process.env.TIDINGS_API_KEY = API_KEY;

const CHANNELS = `
[auth]
mode = "none"
[channels.chat]
rooms = ["chat:{id}"]
open = true
class = "recoverable"
`;
const LINKED_GAME = `${CHANNELS}[[namespaces]]\nname = "/"\n[[namespaces]]\nname = "/game"\nlinked = true`;
const LINKED_MAIN = `${CHANNELS}[[namespaces]]\nname = "/"\nlinked = true`;
const JOB = fileURLToPath(new URL("ban-job.mjs", import.meta.url));

async function startLinked(defer, way, node, application) {
  const server = await startServer(defer, way, { tidings: node.privateUrl, application });
  await server.linked;
  // Responds only once the server knows which others there are.
  await server.io.fetchSockets();
  return server;
}

for (const way of WAYS) {
  check(`a single ${way} changes the node's own clients`, async (defer) => {
    const [node] = await startCluster(defer, 1, LINKED_GAME);
    const { io } = await startLinked(defer, way, node);
    const [ann, bob] = [await connectClient(node), await connectClient(node)];
    for (const client of [ann, bob]) await subscribe(client, "chat", { id: "tea" });

    io.to("chat:tea").emit("note", "member");
    io.in(ann.id).socketsLeave("chat:tea");
    io.to("chat:tea").emit("note", "removed");
    io.in(ann.id).socketsJoin("lobby");
    io.to("lobby").emit("note", "joined");
    io.in("lobby").disconnectSockets();
    assert.equal((await once(ann, "disconnect"))[0], "io server disconnect");
    assert.deepEqual(ann.notes, ["member", "joined"]);
    assert.deepEqual(await roomsOf(node, bob), ["chat:tea"]);

    await io.close();
    io.in(bob.id).socketsLeave("chat:tea");
    await once(bob, "rooms:lost");
  });
}

for (const [application, room] of [["", "lobby"], ["", "chat:tea"], ["shop", "lobby"]]) {
  check(`the node does not undo later changes of ${room} in application "${application}"`, async (defer) => {
    const [node] = await startCluster(defer, 1, LINKED_MAIN);
    const server = await startLinked(defer, "server", node, application);
    const { io } = server;
    const [member, other] = [await connectToServer(defer, server), await connectToServer(defer, server)];
    const { socket, client } = member;
    socket.on("probe", (ack) => ack());
    const assertMembership = async (isMember) => {
      io.to(room).emit("note", 1);
      const names = (await eventsUntilEnd(server, member)).map(([name]) => name);
      assert.deepEqual(names, isMember ? ["note"] : []);
      // Follows any change of rooms that the node has reported.
      await client.emitWithAck("probe");
      assert.equal(socket.rooms.has(room), isMember);
    };

    io.in(socket.id).socketsJoin(room);
    socket.leave(room);
    await assertMembership(false);

    io.of("/").adapter.once("join-room", () => socket.leave(room));
    io.in(socket.id).socketsJoin(room);
    await assertMembership(false);

    other.socket.join(room);
    other.socket.on("disconnect", () => socket.join(room));
    io.in(room).disconnectSockets();
    await assertMembership(true);

    io.socketsLeave(room);
    socket.join(room);
    await assertMembership(true);

    io.of("/").adapter.once("leave-room", () => socket.join(room));
    io.socketsLeave(room);
    await assertMembership(true);
  });
}

for (const [way, application] of [["server", ""], ["server", "shop"], ["adapter", ""]]) {
  check(`an exiting ${way} of application "${application}" disconnects the clients of others`, async (defer) => {
    const nodes = await startCluster(defer, 2, LINKED_GAME);
    const web = await startLinked(defer, "server", nodes[0], application);
    web.io.of("/game").on("connection", (socket) => socket.join("ann"));
    for (const ending of ["exit", "close and exit", "exception"]) {
      const args = [JOB, nodes[1].privateUrl, application, way, ending];
      const job = spawnChild(process.execPath, args, { stdio: ["ignore", "ignore", "ignore", "ipc"] });
      const [url] = await once(job, "message", 30_000);
      const users = [await connectClient({ defer, url: `${web.url}/game` }), await connectClient({ defer, url: `${url}/game` })];
      await until("both sockets", async () => (await web.io.of("/game").in("ann").fetchSockets()).length === 2);
      const disconnects = users.map((user) => collect(user, "disconnect"));
      job.send("ban");
      await until(`both are disconnected after ${ending}`, () => users.every((user) => !user.connected));
      // The job's own client would reconnect.
      assert.deepEqual(disconnects.map(([[reason]]) => reason), ["io server disconnect", "transport close"], ending);
      assert.deepEqual(users.map(({ notes }) => notes), [["banned"], ["banned"]], ending);
    }
  });
}

await runChecks();
