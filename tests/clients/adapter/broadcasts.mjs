// Broadcasts and requests between servers: node adapter/broadcasts.mjs URL URL
import assert from "node:assert/strict";
import { io as connect } from "socket.io-client";
import parser from "socket.io-msgpack-parser";
import { check, once, runChecks, until } from "../lib/check.mjs";
import { spawnChild } from "../lib/node.mjs";
import { folder } from "../link/installed.mjs";
import * as support from "./support.mjs";

const { connectClient, eventsUntilEnd, nodeUrls, roundTrip, startPair, startServer, startTap, WAYS } = support;

check("a process gets only the broadcasts of other processes in its application and namespaces", async (cleanup) => {
  const tap = await startTap(cleanup, nodeUrls[1]);
  const [a, b] = await startPair(cleanup, "adapter", { urls: [nodeUrls[0], tap.url] });
  const member = await connectClient(cleanup, b);
  member.socket.join(["kept", "left"]);
  member.socket.leave("left");
  await roundTrip(b);
  a.io.to("kept").emit("wanted");
  a.io.to("left").to("empty").emit("for nobody");
  a.io.of("/room-1").emit("unwanted");
  const [stranger] = await startPair(cleanup, "adapter");
  stranger.io.emit("unwanted");
  await roundTrip(stranger);
  b.io.to("kept").emit("echoed");
  await roundTrip(b);
  assert.deepEqual((await eventsUntilEnd(a, member)).flat().sort(), ["echoed", "wanted"]);
  assert.match(tap.fromNode, /"wanted"/);
  assert.doesNotMatch(tap.fromNode, /unwanted|echoed/);
});

for (const ways of [...WAYS.map((way) => [way]), WAYS, [...WAYS].reverse()]) {
  const name = ways.join(" to ");

  check(`${name}: a broadcast follows the membership change before it`, async (cleanup) => {
    const [a, b] = await startPair(cleanup, ways);
    const [member, kicked] = [await connectClient(cleanup, b), await connectClient(cleanup, b)];
    await roundTrip(b);
    const expected = Array.from({ length: 20 }, (_, n) => ["joined", n]);
    for (const [, n] of expected) {
      a.io.in(member.socket.id).socketsJoin(`room ${n}`);
      a.io.to(`room ${n}`).emit("joined", n);
      a.io.socketsLeave(`room ${n}`);
      a.io.to(`room ${n}`).emit("left", n);
    }
    const disconnected = once(kicked.client, "disconnect");
    a.io.in(kicked.socket.id).disconnectSockets();
    a.io.emit("secret");
    assert.deepEqual(await eventsUntilEnd(a, member), [...expected, ["secret"]]);
    assert.equal((await disconnected)[0], "io server disconnect");
    assert.deepEqual(kicked.received, []);
    assert.deepEqual([...member.socket.rooms], [member.socket.id]);
  });

  // Socket.IO keeps rooms in a Map: socket.io-adapter 2.5, lib/in-memory-adapter.ts.
  check(`${name}: any value is a room, distinct from its text`, async (cleanup) => {
    const [a, b] = await startPair(cleanup, ways);
    const rooms = [42, "42", null, "null", undefined, true, "", "\u0001", "\u0002number:42", "\ud83d", "\ud83e", "é".repeat(900)];
    const clients = await Promise.all(rooms.map(() => connectClient(cleanup, b)));
    rooms.forEach((room, nth) => clients[nth].socket.join(room));
    const object = {};
    clients[0].socket.join(object);
    b.io.to({}).emit("another object");
    b.io.to(object).emit("room", "object");
    await roundTrip(b);
    rooms.forEach((room, nth) => a.io.to(room).emit("room", nth));
    for (const [nth, client] of clients.entries()) {
      assert.deepEqual(await eventsUntilEnd(a, client), [...(nth === 0 ? [["room", "object"]] : []), ["room", nth]]);
      const [remote] = await a.io.in(rooms[nth]).fetchSockets();
      assert.ok(remote.id === client.socket.id && remote.rooms.has(rooms[nth]));
    }
  });

  check(`${name}: acknowledgements come from the clients of both servers`, async (cleanup) => {
    const [a, b] = await startPair(cleanup, ways);
    const clients = [await connectClient(cleanup, a), await connectClient(cleanup, b)];
    await roundTrip(b);
    // Nodes accept no empty name, so that event goes from server to server.
    for (const event of ["question", 1.5, "2", ""]) {
      clients.forEach(({ client }, nth) => client.on(event, (bytes, ack) => ack?.(Buffer.from([nth, ...bytes]))));
      a.io.emit(event);
      const responses = await a.io.timeout(10_000).emitWithAck(event, new Uint8Array([7]).buffer);
      assert.deepEqual(responses.map((bytes) => [...bytes]).sort(), [[0, 7], [1, 7]]);
      for (const { received } of clients) assert.deepEqual(received.splice(0).map(([name]) => name), [event, event]);
    }
  });
}

for (const way of WAYS) {
  check(`${way}: an emit elsewhere reaches the first socket of a dynamic namespace`, async (cleanup) => {
    const [a, b] = await startPair(cleanup, way);
    b.io.of(/^\/room-\d+$/).on("connection", (socket) => {
      socket.join("room");
      b.io.serverSideEmit("joined", socket.nsp.name);
    });
    a.io.on("joined", (name) => a.io.of(name).to("room").emit("welcome"));
    for (let nth = 0; nth < 5; nth += 1) {
      const client = connect(`${b.url}/room-${nth}`, { forceNew: true, transports: ["websocket"] });
      cleanup(() => client.close());
      await once(client, "welcome");
    }
  });

  check(`${way}: a timeout has the acknowledgements so far`, async (cleanup) => {
    const [a, b] = await startPair(cleanup, way);
    const [{ client }] = [await connectClient(cleanup, b), await connectClient(cleanup, b)];
    client.on("question", (ack) => ack("answer"));
    await assert.rejects(a.io.timeout(5000).emitWithAck("question"), { responses: ["answer"] });
  });

  check(`${way}: volatile events for different members of a room do not displace each other`, async (cleanup) => {
    const [a, b] = await startPair(cleanup, way);
    const players = [await connectClient(cleanup, a), await connectClient(cleanup, b)];
    for (const { socket } of players) socket.join("match");
    await Promise.all([a, b].map((server) => roundTrip(server)));
    for (const { socket } of players) a.io.to("match").except(socket.id).volatile.emit("position");
    for (const player of players) assert.deepEqual(await eventsUntilEnd(a, player), [["position"]]);
  });

  // engine.io 6.6, lib/server.ts: `verify` and `handleRequest` test whether `sid` is truthy.
  check(`${way}: a request with an empty sid is a handshake`, async (cleanup) => {
    const { url } = await startServer(cleanup, way, { tidings: nodeUrls[0], application: support.newApplication() });
    assert.match(await (await fetch(`${url}/socket.io/?EIO=4&sid=&transport=polling`)).text(), /^0\{/);
  });

  check(`${way}: a socket stays in the room of its id when others join that room`, async (cleanup) => {
    // Only in the unnamed application do nodes find a socket by its id.
    const server = await startServer(cleanup, way, { tidings: nodeUrls[0], application: "" });
    const clients = [];
    for (let n = 0; n < 4; n += 1) clients.push(await connectClient(cleanup, server, { namespace: `/room-${way}` }));
    for (const { socket } of clients.slice(1)) {
      socket.join(clients[0].socket.id);
      assert.deepEqual(await eventsUntilEnd(server, clients[0]), []);
      socket.leave(clients[0].socket.id);
    }
  });

  check(`${way}: a socket gets broadcasts only from its middleware's end until its disconnect`, async (cleanup) => {
    const server = await startServer(cleanup, way, { tidings: nodeUrls[0], application: "" });
    const nsp = server.io.of(`/room-between-${way}`);
    const barrier = () => nsp.timeout(10_000).emitWithAck("too early");
    nsp.use((socket, next) => {
      socket.emit("before connect");
      barrier().then((responses) => next(responses.length > 0 ? new Error("was a recipient") : undefined), next);
    });
    nsp.on("connection", (socket) => {
      nsp.emit("welcome");
      socket.disconnect();
      nsp.emit("too late");
      if (way === "server") socket.emit("too late");
    });
    const client = connect(server.url + nsp.name, { forceNew: true, transports: ["websocket"] });
    cleanup(() => client.close());
    const events = [];
    client.onAny((name) => events.push(name)).on("connect", () => events.push("connect"));
    await once(client, "disconnect");
    assert.deepEqual(events, ["before connect", "connect", "welcome"]);
  });

  check(`${way}: a new server's first request reaches the others`, async (cleanup) => {
    const application = support.newApplication();
    const old = await startServer(cleanup, way, { tidings: nodeUrls[0], application });
    await old.linked;
    const { socket } = await connectClient(cleanup, old, { namespace: "/room-1" });
    socket.data = { id: { toJSON: () => "abc" }, callback() {}, at: new Date(0), bytes: Buffer.from([1]) };
    socket.data.self = socket.data;
    const started = await startServer(cleanup, way, { tidings: nodeUrls[0], application });
    const sockets = await started.io.of("/room-1").fetchSockets();
    assert.deepEqual(sockets.map(({ data }) => data), [{ id: "abc", at: new Date(0), bytes: Buffer.from([1]) }]);
    assert.deepEqual(await started.io.of("/room-2").serverSideEmitWithAck("anybody"), []);
  });
}

check("a node does not compress a broadcast with compress(false)", async (cleanup) => {
  const [a, b] = await startPair(cleanup, "server", { perMessageDeflate: true });
  const tap = await startTap(cleanup, b.url);
  const member = await connectClient(cleanup, { ...b, url: tap.url });
  await roundTrip(b);
  a.io.emit("compressed", "a".repeat(2000));
  a.io.compress(false).emit("plain", "b".repeat(2000));
  assert.equal((await eventsUntilEnd(a, member)).length, 2);
  assert.deepEqual(["a", "b"].map((letter) => tap.fromNode.includes(letter.repeat(2000))), [false, true]);
});

check("a custom parser's values reach the clients of other servers", async (cleanup) => {
  const [a, b] = await startPair(cleanup, "adapter", { parser });
  const member = await connectClient(cleanup, b, { parser });
  member.client.on("question", (ack) => ack(new Date(2)));
  const outgoing = [];
  member.socket.onAnyOutgoing((...event) => outgoing.push(event));
  await roundTrip(b);
  a.io.emit("date", new Date(1), NaN);
  assert.deepEqual(await eventsUntilEnd(a, member), [["date", new Date(1), NaN]]);
  assert.deepEqual(outgoing[0], ["date", new Date(1), NaN]);
  assert.deepEqual(await a.io.timeout(10_000).emitWithAck("question"), [new Date(2)]);
});

check("servers in one process see each other's joins at once", async (cleanup) => {
  const [a, b] = await startPair(cleanup, "adapter", { from: support.loadPackage() });
  const member = await connectClient(cleanup, b);
  await roundTrip(b);
  for (let n = 0; n < 20; n += 1) {
    a.io.to("nobody").emit("written first");
    member.socket.join(`room ${n}`);
    a.io.to(`room ${n}`).emit("joined", n);
    assert.deepEqual(await eventsUntilEnd(a, member), [["joined", n]]);
  }
});

check("the adapter serves its own clients without a link, and subscribes again afterwards", async (cleanup) => {
  const tap = await startTap(cleanup, nodeUrls[1]);
  const [a, b] = await startPair(cleanup, "adapter", { urls: [nodeUrls[0], tap.url] });
  const member = await connectClient(cleanup, b);
  tap.isOpen = false;
  tap.cut();
  await once(b.events, "error");
  member.socket.join("news");
  b.io.to("news").emit("own");
  assert.deepEqual(await eventsUntilEnd(b, member), [["own"]]);
  tap.isOpen = true;
  await once(b.events, "linked");
  await roundTrip(b);
  a.io.to("news").emit("other");
  assert.deepEqual(await eventsUntilEnd(a, member), [["other"]]);
});

// The message is that of @socket.io/redis-adapter 8, lib/index.ts.
check("a request times out with the responses so far", async (cleanup) => {
  const [a, b] = await startPair(cleanup, "adapter", { requestsTimeout: 1000 });
  b.io.on("silent", () => undefined);
  const message = "timeout reached: only 0 responses received out of 1";
  await assert.rejects(a.io.serverSideEmitWithAck("silent"), { message, responses: [] });
  await until("the server is found again", async () => (await a.io.of("/").adapter.serverCount()) === 2);
});

check("the adapter does not keep a process alive after its HTTP server", async () => {
  const stock = import.meta.resolve("socket.io");
  for (const close of ["io.close()", "http.close()"]) {
    const code = `import(${JSON.stringify(stock)}).then(({ Server }) => {
      const http = require("http").createServer().listen(0, "127.0.0.1");
      const io = new Server(http, { adapter: require("@tidings/socket.io").createAdapter({ application: "exits" }) });
      io.of("/").adapter.on("linked", () => ${close});
    })`;
    const env = { ...process.env, TIDINGS_URL: nodeUrls[0] };
    const child = spawnChild(process.execPath, ["-e", code], { cwd: folder, env, stdio: "inherit" });
    assert.deepEqual(await once(child, "exit", 50_000), [0, null]);
  }
});

check("a process can wait for the link before it listens", async () => {
  const code = `const { Server } = await import(${JSON.stringify(import.meta.resolve("socket.io"))});
    const { createAdapter } = await import("@tidings/socket.io");
    const io = new Server((await import("node:http")).createServer(), { adapter: createAdapter({ application: "waits" }) });
    await new Promise((resolve) => io.of("/").adapter.on("linked", resolve));`;
  const env = { ...process.env, TIDINGS_URL: nodeUrls[0] };
  const child = spawnChild(process.execPath, ["--input-type=module", "-e", code], { cwd: folder, env, stdio: "inherit" });
  // Node exits with 13 if nothing keeps it alive during a top-level await.
  assert.deepEqual(await once(child, "exit", 50_000), [0, null]);
});

check("a server older than Socket.IO 4.4 is rejected", () => {
  const factory = support.loadPackage().createAdapter({ tidings: nodeUrls[0] });
  assert.throws(() => factory({ name: "/", server: {} }), /needs Socket.IO 4.4 or later/);
});

check("Redis clients as arguments are rejected", () => {
  assert.throws(() => support.loadPackage().createAdapter({ duplicate() {} }, {}), /takes no Redis clients/);
});

await runChecks();
