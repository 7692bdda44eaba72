// What a client loses while it is offline stays lost when it recovers.
// needs: nodes=3
import assert from "node:assert/strict";
import { Emitter } from "@socket.io/redis-emitter";
import { Redis } from "ioredis";
import { check, collect, once, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, reconnect, roomsOf, subscribe, takeOffline, tryLogin, userOf } from "../../clients/lib/clients.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { API_KEY, startCluster, startNode } from "../../clients/lib/node.mjs";
import { SLOT_COUNT, sum } from "../../clients/lib/replication.mjs";
import { installed } from "../../clients/link/installed.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";

const CONFIG = `${JWT_CONFIG}[channels.project]\nrooms = ["project:{id}"]\nclass = "recoverable"\nparams.id.claim = "projects"\n`;

const token = (sub, projects = ["a", "b"]) => hs256({ sub, projects });

/** Connects a member of both projects, and takes it offline. `formerId` is its socket id. */
async function offlineMember(node, user, auth = token(user)) {
  const socket = await connectClient(node, auth);
  await subscribe(socket, "project");
  socket.formerId = socket.id;
  await takeOffline(node, socket);
  return socket;
}

async function emitToBoth(node, text) {
  for (const id of ["a", "b"]) await node.emit(`project:${id}`, `${id} ${text}`);
}

/** Asserts that an offline client recovers with exactly these projects, and gets only their events. */
async function assertRecovers(node, socket, projects) {
  assert.equal(await reconnect(node, socket), "connected");
  assert.ok(socket.recovered);
  assert.deepEqual(await roomsOf(node, socket), projects.map((id) => `project:${id}`));
  await until("the missed events", () => socket.notes.length >= projects.length);
  // The reply follows the replay.
  await socket.emitWithAck("unsubscribe:project", { id: "none" });
  assert.deepEqual(socket.notes.sort(), projects.map((id) => `${id} missed`));
}

async function assertStartsAnew(node, socket) {
  assert.equal(await reconnect(node, socket), "connected");
  assert.deepEqual([socket.recovered, await roomsOf(node, socket), socket.notes], [false, [], []]);
}

// Each returns the node that clients leave, the one that the backend calls, and a function for the one that they return to.
const DEPLOYMENTS = {
  "one node": async (defer) => {
    const node = await startNode(defer, CONFIG);
    return [node, node, async () => node];
  },
  "one node that restarts": async (defer) => {
    const node = await startNode(defer, CONFIG);
    return [node, node, () => node.restart("SIGTERM").then(() => node)];
  },
  "three nodes": async (defer) => {
    const [first, second, third] = await startCluster(defer, 3, CONFIG);
    return [first, second, async () => third];
  },
};

for (const [name, deploy] of Object.entries(DEPLOYMENTS)) {
  check(`${name}: leave and disconnect reach clients that are offline`, async (defer) => {
    const [home, backend, returnTo] = await deploy(defer);
    const clients = {};
    for (const user of ["byUser", "bySocket", "kicked", "kickedSocket", "demoted", "bystander"]) {
      clients[user] = await offlineMember(home, user);
    }
    clients.session = await offlineMember(home, "session", await home.session("session", { projects: ["a", "b"] }));
    await backend.api("POST", "/rooms/project:a/leave", { users: ["byUser", "session"], sockets: [clients.bySocket.formerId] });
    await backend.api("POST", "/users/kicked/disconnect");
    await backend.request("POST", `/api/v1/sockets/${clients.kickedSocket.formerId}/disconnect`);
    clients.demoted.auth = token("demoted", ["b"]);
    await emitToBoth(backend, "missed");

    const node = await returnTo();
    await assertRecovers(node, clients.bystander, ["a", "b"]);
    for (const user of ["byUser", "bySocket", "session", "demoted"]) await assertRecovers(node, clients[user], ["b"]);
    for (const user of ["kicked", "kickedSocket"]) await assertStartsAnew(node, clients[user]);
  });
}

check("emptying a room reaches its offline members", async (defer) => {
  const node = await startNode(defer, CONFIG);
  const socket = await offlineMember(node, "ann");
  await node.api("POST", "/rooms/project:a/leave", { rooms: ["project:a"] });
  await emitToBoth(node, "missed");
  await assertRecovers(node, socket, ["b"]);
});

check("an emitter's leave reaches all offline clients but those that it excludes", async (defer) => {
  const node = await startNode(defer, `listen.redis = "127.0.0.1:0"\n${CONFIG}`);
  const redis = new Redis(node.emitterUrl);
  defer(() => redis.disconnect());
  const [ann, bob] = [await offlineMember(node, "ann"), await offlineMember(node, "bob")];
  new Emitter(redis).except("user:bob").socketsLeave("project:a");
  await redis.ping();
  await emitToBoth(node, "missed");
  await assertRecovers(node, ann, ["b"]);
  await assertRecovers(node, bob, ["a", "b"]);

  const cy = await offlineMember(node, "cy");
  const tooManyToStore = Array.from({ length: 500 }, (_, index) => `another-room-${index}`);
  new Emitter(redis).except(tooManyToStore).disconnectSockets();
  await redis.ping();
  await assertStartsAnew(node, cy);
});

check("a linked server's joins are recovered, and its socketsLeave reaches offline clients", async (defer) => {
  const node = await startNode(defer, `${CONFIG}[[namespaces]]\nname = "/"\nlinked = true`);
  const { Server } = await installed();
  const io = new Server({ tidings: node.privateUrl, key: API_KEY });
  defer(() => io.close());
  io.on("connection", (socket) => {
    if (!socket.recovered) socket.join(["project:a", "project:b"]);
    socket.on("unsubscribe:project", (_, reply) => reply());
  });
  await once(io.engine, "linked");
  const clients = [];
  for (const user of ["ann", "bob"]) {
    const socket = await connectClient(node, token(user, []));
    await socket.emitWithAck("unsubscribe:project", { id: "none" });
    await until("the server has joined the rooms", async () => (await roomsOf(node, socket)).length === 2);
    await takeOffline(node, socket);
    clients.push(socket);
  }
  const watcher = await connectClient(node, token("watcher"));
  io.in("user:ann").socketsLeave("project:a");
  io.to(watcher.id).emit("note", "done");
  await until("the leave is done", () => watcher.notes.length);
  await emitToBoth(node, "missed");
  await assertRecovers(node, clients[0], ["b"]);
  await assertRecovers(node, clients[1], ["a", "b"]);
  // The log is complete only after the node has stopped.
  await io.close();
  await node.stop();
  assert.doesNotMatch(node.log, /connectionStateRecovery has no effect/);
});

check("a removal that is made after a client's node was killed applies", async (defer) => {
  const nodes = await startCluster(defer, 3, CONFIG);
  const [socket, bystander] = [await offlineMember(nodes[2], "ann"), await offlineMember(nodes[2], "bob")];
  await nodes[2].stop("SIGKILL");
  await nodes[0].api("POST", "/rooms/project:a/leave", { users: ["ann"] });
  for (const id of ["a", "b"]) {
    const body = { room: `project:${id}`, event: "note", data: `${id} missed`, id };
    await until("the event is stored", async () => (await nodes[0].request("POST", "/api/v1/emit", body)).ok, 30_000);
  }
  const countOwnedSlots = async (node) => (await node.api("GET", "/cluster/slots")).figures.ownedSlots;
  await until("all slots have owners", async () => sum(await Promise.all(nodes.slice(0, 2).map(countOwnedSlots))) === SLOT_COUNT, 30_000);
  await assertRecovers(nodes[1], bystander, ["a", "b"]);
  await assertRecovers(nodes[1], socket, ["b"]);
});

check("a room that is joined again after a removal is recovered, and so is one that the backend assigned", async (defer) => {
  const node = await startNode(defer, CONFIG);
  const socket = await connectClient(node, token("ann", ["a"]));
  await subscribe(socket, "project");
  await node.api("POST", "/rooms/project:a/leave", { users: ["ann"] });
  await subscribe(socket, "project");
  await node.api("POST", "/rooms/project:b/join", { users: ["ann"] });
  await takeOffline(node, socket);
  await emitToBoth(node, "missed");
  await assertRecovers(node, socket, ["a", "b"]);
});

check("a hook's leave reaches a client that went offline while it waited", async (defer) => {
  let respond;
  const url = await serveJson(defer, (_, body) => {
    const [{ id }] = JSON.parse(body).events;
    const actions = [{ leave: "project:a" }, { emit: { room: "user:watcher", event: "note", data: "done" } }];
    return new Promise((resolve) => (respond = () => resolve([200, { results: [{ id, do: actions }] }])));
  });
  const hook = `[[hooks]]\nurl = "${url}"\nevents = ["quit"]\ntimeout = "20s"\nsecret = "the secret of a hook in a test"`;
  const node = await startNode(defer, CONFIG + hook);
  const [socket, watcher] = [await connectClient(node, token("ann")), await connectClient(node, token("watcher"))];
  await subscribe(socket, "project");
  socket.emit("quit");
  await until("the hook is called", () => respond);
  await takeOffline(node, socket);
  respond();
  await until("the actions are done", () => watcher.notes.length);
  await emitToBoth(node, "missed");
  await assertRecovers(node, socket, ["b"]);
});

for (const [name, deploy] of Object.entries(DEPLOYMENTS)) {
  check(`${name}: the logout of a device leaves the others logged in`, async (defer) => {
    const [home, backend, returnTo] = await deploy(defer);
    const logins = [{ sub: "ann", sid: "a/1" }, { sub: "ann", sid: 2 }, { sub: "ann" }, { sub: "bob", sid: "a/1" }].map((it) => hs256(it));
    const [phone, laptop] = await Promise.all(logins.map((auth) => connectClient(home, auth)));
    const [[reason]] = await Promise.all([once(phone, "disconnect"), backend.api("DELETE", "/users/ann/devices/a%2F1")]);
    assert.equal(reason, "io server disconnect");
    assert.equal((await laptop.emitWithAck("auth:refresh", logins[0])).error.code, "revoked_token");
    const node = await returnTo();
    assert.deepEqual(await Promise.all(logins.map((auth) => tryLogin(node, auth))), ["!revoked_token", "ann", "ann", "bob"]);
    assert.equal((await node.run(["token", "check"], logins[0].token)).code, 1);
    assert.equal(await tryLogin(node, hs256({ sub: "ann", sid: "a/1" })), "ann");
  });

  check(`${name}: a recovered client is told of the rooms that it has lost`, async (defer) => {
    const [home, backend, returnTo] = await deploy(defer);
    const socket = await connectClient(home, token("ann", ["a", "b", "c", "d"]));
    await subscribe(socket, "project");
    // The node cannot know whether these two notices arrive.
    for (const id of ["c", "d"]) await Promise.all([once(socket, "rooms:lost"), backend.api("POST", `/rooms/project:${id}/leave`, { users: ["ann"] })]);
    await subscribe(socket, "project", { id: "d" });
    await takeOffline(home, socket);
    await backend.api("POST", "/rooms/project:a/leave", { users: ["ann"] });
    socket.auth = token("ann", ["a", "c", "d"]);
    const notices = collect(socket, "rooms:lost");
    assert.equal(await reconnect(await returnTo(), socket), "connected");
    await until("both notices", () => notices.length === 2);
    assert.deepEqual(notices.flat(), [
      { rooms: ["project:b"], reason: "forbidden" },
      { rooms: ["project:c", "project:a"], reason: "removed" },
    ]);
  });
}

check("a connected client is told only of rooms that were taken from it, and may fill their places", async (defer) => {
  const node = await startNode(defer, CONFIG);
  const ids = Array.from({ length: 51 }, (_, index) => `p${index}`);
  const socket = await connectClient(node, token("ann", ids));
  const notices = collect(socket, "rooms:lost");
  for (const id of ids.slice(1)) assert.deepEqual(await subscribe(socket, "project", { id }), [id]);
  await node.api("POST", "/rooms/internal/join", { users: ["ann"] });
  for (const room of ["internal", "project:p0", "project:p1"]) await node.api("POST", `/rooms/${room}/leave`, { users: ["ann"] });
  assert.deepEqual(await subscribe(socket, "project", { id: "p0" }), ["p0"]);
  await socket.emitWithAck("unsubscribe:project", { id: "p2" });
  // centrifugal/centrifugo#543.
  await socket.emitWithAck("auth:refresh", token("ann", ids.slice(0, -1)));
  assert.deepEqual(notices.flat(), [
    { rooms: ["project:p1"], reason: "removed" },
    { rooms: ["project:p50"], reason: "forbidden" },
  ]);
});

check("the logout of a device holds although the application still accepts its login", async (defer) => {
  const url = await serveJson(defer, ({ headers: { authorization } }) => [200, { id: "ann", session: { id: authorization.at(-1) } }]);
  const node = await startNode(defer, `[auth.forward]\nurl = "${url}"\ncache = "1m"\ndevice_claim = "session.id"`);
  const [phone, laptop] = [await connectClient(node, { token: "1" }), await connectClient(node, { token: "2" })];
  await Promise.all([once(phone, "disconnect"), node.api("DELETE", "/users/ann/devices/1")]);
  assert.deepEqual([await tryLogin(node, { token: "1" }), await userOf(node, laptop)], ["!unauthorized", "ann"]);
});

check("a node without seeds is not ready before it knows of the logouts during its restart", async (defer) => {
  const [first, second] = await startCluster(defer, 3, CONFIG);
  const auth = hs256({ sub: "ann", sid: "phone" });
  await first.stop("SIGTERM");
  await second.api("DELETE", "/users/ann/devices/phone");
  await (await first.start()).waitUntilReady();
  assert.equal(await tryLogin(first, auth), "!revoked_token");
});

check("an emitter's removal in an unknown namespace is reported, and removes nobody", async (defer) => {
  for (const remove of [(to) => to.socketsLeave("project:a"), (to) => to.disconnectSockets()]) {
    // A node logs only one such failure per second.
    const node = await startNode(defer, CONFIG, { hasFixedPorts: true });
    const ann = await offlineMember(node, "ann");
    const [redis, replies] = [new Redis(node.emitterUrl), []];
    defer(() => redis.disconnect());
    remove(new Emitter({ publish: (...args) => replies.push(redis.publish(...args)) }).of("/typo"));
    assert.deepEqual(await Promise.all(replies), [0]);
    await until("the failure is logged", () => /there is no namespace \W+typo/.test(node.log));
    await emitToBoth(node, "missed");
    await assertRecovers(node, ann, ["a", "b"]);
  }
});

await runChecks();
