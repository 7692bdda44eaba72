// The node's logins and channels in a namespace that a linked server handles.
import assert from "node:assert/strict";
import { check, once, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, reconnect, subscribe } from "../../clients/lib/clients.mjs";
import { API_KEY, startNode } from "../../clients/lib/node.mjs";
import { installed } from "../../clients/link/installed.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";

const CONFIG = `${JWT_CONFIG}[channels.project]\nrooms = ["project:{id}"]\nclass = "live"\nopen = true\n[[namespaces]]\nname = "/"\nlinked = true`;
const CHAT_CONFIG = `${CONFIG}\n[channels.chat]\nrooms = ["chat"]\nclass = "live"\npresence = true\nclient_events = ["typing"]`;

/** Starts a node and a server, whose sockets join or leave a room when their clients ask. */
async function startLinked(defer, options, config = CONFIG) {
  const node = await startNode(defer, config);
  return { node, io: await linkServer(defer, node, options) };
}

async function linkServer(defer, node, options) {
  const { Server } = await installed();
  const io = new Server({ tidings: node.privateUrl, key: API_KEY, ...options });
  defer(() => io.close());
  io.on("connection", (socket) => {
    for (const method of ["join", "leave"]) socket.on(method, async (room, reply) => reply(await socket[method](room)));
  });
  await once(io.engine, "linked");
  return io;
}

/** Gives a client an offset in the room `lobby`, and cuts its connection. */
async function dropFromLobby(io, socket) {
  await socket.emitWithAck("join", "lobby");
  io.to("lobby").emit("note", "offset");
  await until("the offset arrives", () => socket.notes.pop() === "offset");
  await Promise.all([once(io.sockets.sockets.get(socket.id), "disconnect"), socket.io.engine.close()]);
}

check("a room that the server takes no longer counts against the subscription limit", async (defer) => {
  const { node } = await startLinked(defer);
  const socket = await connectClient(node, hs256({ sub: "ann" }));
  await subscribe(socket, "project", { ids: Array.from({ length: 50 }, (_, index) => `p${index}`) });
  assert.equal(await subscribe(socket, "project", { id: "next" }), "subscription_limit");
  await socket.emitWithAck("leave", "project:p0");
  assert.deepEqual(await subscribe(socket, "project", { id: "next" }), ["next"]);
});

for (const survive of [false, true]) {
  const options = { connectionStateRecovery: {}, survive };

  check(`connectionStateRecovery, survive ${survive}: only the same user recovers`, async (defer) => {
    const { node, io } = await startLinked(defer, options);
    const socket = await connectClient(node, hs256({ sub: "ann" }));
    for (const sub of ["ann", "bob"]) {
      await dropFromLobby(io, socket);
      socket.auth = hs256({ sub });
      assert.equal(await reconnect(node, socket), "connected");
      assert.equal(socket.recovered, sub === "ann");
    }
  });

  check(`connectionStateRecovery, survive ${survive}: a logout ends a recovered session`, async (defer) => {
    const { node, io } = await startLinked(defer, options);
    const socket = await connectClient(node, hs256({ sub: "ann", sid: "first" }));
    await dropFromLobby(io, socket);
    assert.deepEqual([await reconnect(node, socket), socket.recovered], ["connected", true]);
    await Promise.all([once(socket, "disconnect"), node.api("DELETE", "/users/ann/devices/first")]);
    io.to("lobby").emit("note", "after the logout");
    socket.auth = hs256({ sub: "ann", sid: "second" });
    assert.deepEqual([await reconnect(node, socket), socket.recovered, socket.notes], ["connected", false, []]);
  });

  for (const roomClass of ["live", "recoverable"]) {
    check(`connectionStateRecovery, survive ${survive}: a recovery lists a ${roomClass} room's users`, async (defer) => {
      const config = `${CONFIG}\n[channels.lobby]\nrooms = ["lobby"]\nclass = "${roomClass}"\npresence = true`;
      const { node, io } = await startLinked(defer, options, config);
      const socket = await connectClient(node, hs256({ sub: "ann" }));
      const lists = [];
      socket.on("presence:here", ({ users }) => lists.push(users));
      await socket.emitWithAck("join", "lobby");
      await until("the list of the join", () => lists.length > 0);
      await dropFromLobby(io, socket);
      assert.deepEqual([await reconnect(node, socket), socket.recovered], ["connected", true]);
      await until("the list of the recovery", () => lists.length > 1);
      assert.deepEqual(lists, [["ann"], ["ann"]]);
    });
  }

  check(`connectionStateRecovery, survive ${survive}: a socket is in its user's room`, async (defer) => {
    const { node, io } = await startLinked(defer, options);
    const socket = await connectClient(node, hs256({ sub: "ann" }));
    await node.api("POST", "/emit", { user: "ann", event: "note", data: "live" });
    await until("the backend's event", () => socket.notes.pop() === "live");
    await dropFromLobby(io, socket);
    io.to("user:ann").emit("note", "missed");
    assert.equal(await reconnect(node, socket), "connected");
    io.to("user:ann").emit("note", "later");
    io.in("user:ann").disconnectSockets();
    await once(socket, "disconnect");
    assert.deepEqual(socket.notes, ["missed", "later"]);
  });

  check(`connectionStateRecovery, survive ${survive}: any server's socketsJoin is recovered`, async (defer) => {
    const { node, io } = await startLinked(defer, { ...options, application: "app" });
    const { Server } = await installed();
    const other = new Server({ tidings: node.privateUrl, key: API_KEY, ...options, application: "app" });
    defer(() => other.close());
    const socket = await connectClient(node, hs256({ sub: "ann" }));
    await until("the servers have met", async () => (await other.fetchSockets()).length === 1);
    for (const [room, server] of Object.entries({ own: io, other })) {
      server.in(socket.id).socketsJoin(room);
      await until("the join", async () => (await server.in(room).fetchSockets()).length === 1);
      await io.sockets.sockets.get(socket.id).conn.link.sync();
      await dropFromLobby(io, socket);
      io.to(room).emit("note", room);
      assert.deepEqual([await reconnect(node, socket), socket.recovered], ["connected", true]);
      await until("the missed event", () => socket.notes.pop() === room);
    }
  });

  check(`connectionStateRecovery, survive ${survive}: a subscription does not outlast its removal`, async (defer) => {
    const { node, io } = await startLinked(defer, options);
    const socket = await connectClient(node, hs256({ sub: "ann" }));
    await subscribe(socket, "project", { id: "a" });
    await socket.emitWithAck("unsubscribe:project", { id: "a" });
    await dropFromLobby(io, socket);
    assert.deepEqual([await reconnect(node, socket), socket.recovered], ["connected", true]);

    await subscribe(socket, "project", { id: "a" });
    await dropFromLobby(io, socket);
    await node.api("POST", "/rooms/project:a/leave", { users: ["ann"] });
    io.to("project:a").emit("note", "after the removal");
    assert.deepEqual([await reconnect(node, socket), socket.recovered, socket.notes], ["connected", false, []]);
  });
}

check("an empty pid does not restore the session of a client that had failed over", async (defer) => {
  const options = { connectionStateRecovery: {}, survive: true, application: "app" };
  const { node, io: first } = await startLinked(defer, options, "");
  const socket = await connectClient(node, {});
  await first.close();
  const io = await linkServer(defer, node, options);
  await until("the failover", () => io.sockets.sockets.has(socket.id));
  let offset;
  socket.on("note", (_, received) => (offset = received));
  await dropFromLobby(io, socket);
  assert.equal(typeof offset, "string");
  const other = await connectClient(node, { pid: "", offset });
  assert.equal(io.sockets.sockets.get(other.id).rooms.has("lobby"), false);
});

check("a named server forwards the presence and live events of channels, but not another application's", async (defer) => {
  const { node, io } = await startLinked(defer, { connectionStateRecovery: {}, application: "app" }, CHAT_CONFIG);
  const [ann, bob, outsider] = await Promise.all(["ann", "bob", "eve"].map((sub) => connectClient(node, hs256({ sub }))));
  await outsider.emitWithAck("join", "chat");
  await dropFromLobby(io, ann);
  assert.deepEqual([await reconnect(node, ann), ann.recovered], ["connected", true]);
  const joined = [];
  ann.on("presence:join", ({ user }) => joined.push(user));
  for (const socket of [ann, bob]) await Promise.all([once(socket, "presence:here"), subscribe(socket, "chat")]);
  await until("the second member appears", () => joined.includes("bob"));

  const emit = (data, target) => node.api("POST", "/emit", { event: "note", data, ...target });
  for (const application of ["", "other"]) {
    const other = await linkServer(defer, node, { application });
    other.to(["chat", "lobby", ann.id]).emit("note", "foreign server");
    other.emit("note", "foreign broadcast");
    await other.engine.links.primary.barrier();
    await emit("foreign backend", { application, room: "chat" });
  }
  await emit("members", { room: "chat" });
  await emit("not ann", { room: "chat", except: ann.id });
  await emit("last", { broadcast: true });
  await until("the last event", () => [ann, bob, outsider].every(({ notes }) => notes.includes("last")));
  assert.deepEqual([ann.notes, bob.notes, outsider.notes], [["members", "last"], ["members", "not ann", "last"], ["last"]]);
});

for (const application of ["", "app"]) {
  check(`a burst of client events reaches the clients of the forwarding server "${application}" once`, async (defer) => {
    const { node } = await startLinked(defer, { connectionStateRecovery: {}, application }, CHAT_CONFIG);
    const [ann, bob] = await Promise.all(["ann", "bob"].map((sub) => connectClient(node, hs256({ sub }))));
    for (const socket of [ann, bob]) await subscribe(socket.on("typing", ({ data }) => socket.notes.push(data)), "chat");
    const burst = [1, 2, 3, 4, 5];
    for (const data of burst) ann.emit("typing", { room: "chat", data });
    await until("the burst arrives", () => bob.notes.length >= burst.length);
    await node.api("POST", "/emit", { broadcast: true, event: "note", data: "last" });
    await until("the last event", () => [ann, bob].every(({ notes }) => notes.includes("last")));
    assert.deepEqual([ann.notes, bob.notes], [["last"], [...burst, "last"]]);
  });
}

await runChecks();
