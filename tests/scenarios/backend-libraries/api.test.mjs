// Each method of `Api` against real nodes.
// needs: cores=2, nodes=4
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { inspect } from "node:util";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, roomsOf, tryLogin } from "../../clients/lib/clients.mjs";
import { API_KEY, atExit, startCluster, startNode } from "../../clients/lib/node.mjs";
import { API_BACKENDS, library } from "./backends.mjs";
import { CONFIG, errorOf, newRoom, note, startProxy, storedNotes } from "./support.mjs";

const node = await startNode(atExit, `limits.api_body = "100kB"\n${CONFIG}`);
const SPECIAL = " /%2F?#+é";

for (const backend of API_BACKENDS) {
  const api = backend.api(node.privateUrl);
  const test = (name, body) => check(`${backend.name}: ${name}`, body);
  const logIn = async (claims, userId = randomUUID() + SPECIAL) => {
    const session = await api.createSession({ userId, claims });
    return { userId, session, socket: await connectClient(node, session) };
  };

  test("emits are stored, read in pages and deleted", async () => {
    const room = newRoom() + SPECIAL;
    const read = async (query) => (await api.history(room, query)).events.map(({ args }) => args[0]);
    const first = await api.emit(note(room, 1));
    assert.equal(first.kept, true);
    assert.deepEqual(await api.emit(note(room, 1, { id: first.id })), first);
    assert.deepEqual((await api.emitBatch([note(room, 2), note(room, 3)])).results.map(({ kept }) => kept), [true, true]);
    assert.deepEqual(await api.emitBatch([]), { results: [] });
    assert.deepEqual(await read({ order: "newest", after: null }), [3, 2, 1]);
    assert.deepEqual(await read({ after: first.offset, limit: 1 }), [2]);
    await api.deleteHistory(room, { upTo: first.offset });
    assert.deepEqual(await read(), [2, 3]);
    await api.deleteHistory(room);
    assert.deepEqual(await read(), []);
  });

  test("a rejected call throws the node's code, without a retry", async (defer) => {
    const proxy = await startProxy(defer, node);
    const rejected = { name: "ApiError", code: "invalid_params", status: 400, maybeApplied: false };
    await assert.rejects(backend.api(proxy.url).emit(note("", 1)), rejected);
    assert.equal(proxy.bodies.length, 1);
    await api.emit({ users: [...Array(1000).keys()], event: "note" });
    await assert.rejects(api.emit({ users: [...Array(1001).keys()], event: "note" }), rejected);
    await assert.rejects(api.emit(note("a", "x".repeat(200_000))), { code: "too_large", maybeApplied: false });
    for (const key of ["wrong", ""]) await assert.rejects(backend.api(node.privateUrl, { key }).emit(note("a")), { code: "unauthorized" });
    await assert.rejects(backend.api(node.url).emit(note("a")), { code: "invalid_response", message: /private listener/ });
  });

  test("a batch with a rejected emit throws, with every result", async () => {
    const room = newRoom();
    const error = await errorOf(api.emitBatch([note(room, 1), note("", 2), note(room, 3)]));
    assert.deepEqual([error.code, error.maybeApplied], ["invalid_params", true]);
    assert.deepEqual(error.results.map((it) => it.kept ?? [it.code, it.maybeApplied]), [true, ["invalid_params", false], true]);
    assert.deepEqual(await storedNotes(node, room), [1, 3]);
    await assert.rejects(api.emitBatch([{ path: "/api/v1/nowhere" }]), { code: "not_found", maybeApplied: false });
  });

  test("joins, presence, acknowledgements, removals and disconnects", async () => {
    const [{ userId, socket }, room] = [await logIn(), newRoom() + SPECIAL];
    assert.deepEqual(await api.join(room, { users: [userId] }), { sockets: 1 });
    assert.deepEqual((await api.presence(room)).users.map((it) => it.userId), [userId]);
    socket.on("question", (data, reply) => reply(data + 1));
    assert.deepEqual(await api.emit({ room, event: "question", data: 1, ack: { timeoutMs: 20_000 } }), { responses: [2], missing: [] });
    assert.deepEqual(await api.leave(room, { sockets: [socket.id] }), { sockets: 1 });
    assert.deepEqual(await roomsOf(node, socket), []);
    const other = await logIn(undefined, userId);
    assert.deepEqual(await api.disconnectSocket(socket.id), { sockets: 1 });
    assert.deepEqual(await api.disconnectUser(userId, { close: true }), { sockets: 1 });
    await until("both are disconnected", () => !socket.connected && !other.socket.connected);
  });

  test("the wait for acknowledgements may exceed the timeouts", async () => {
    const { socket } = await logIn();
    const response = await backend.api(node.privateUrl, { timeout: 5000 }).emit(note(socket.id, 1, { ack: { timeoutMs: 5500 } }));
    assert.deepEqual(response.missing, [socket.id]);
  });

  test("logouts end sessions", async () => {
    for (const logOut of [({ sessionID }) => api.deleteSession(sessionID), ({ userId }) => api.logOutUser(userId)]) {
      const { session, socket } = await logIn({ role: "editor" });
      assert.deepEqual(await api.getSession(session.sessionID), { ...session, claims: { role: "editor" } });
      assert.deepEqual(await logOut(session), {});
      await until("the socket is disconnected", () => !socket.connected);
      assert.equal(await tryLogin(node, session), "!invalid_session");
      await assert.rejects(api.deleteSession(session.sessionID), { code: "not_found", maybeApplied: false });
    }
  });

  test("a name that a path cannot carry is rejected before it is sent", async (defer) => {
    const paths = [];
    const proxy = await startProxy(defer, node, ({ request, forward }) => paths.push(request.url) && forward());
    const proxied = backend.api(proxy.url);
    for (const name of [undefined, null, "", ".", "..", {}, ["a"], true, 1.5, "\ud83d"]) {
      await assert.rejects(proxied.logOutUser(name), { code: "invalid_params", maybeApplied: false });
    }
    assert.deepEqual(await proxied.logOutDevice(7, "a/😀"), {});
    assert.deepEqual(paths, ["/api/v1/users/7/devices/a%2F%F0%9F%98%80"]);
  });

  test("a missing user in a body is rejected", async () => {
    for (const user of [undefined, null, { id: "ann" }]) {
      const calls = [api.emit({ user, event: "note" }), api.emit({ users: ["ann", user], event: "note" }), api.createSession({ userId: user })];
      calls.push(api.join("a", { users: [user] }), api.leave("a", { users: user }), api.disconnectUser(user));
      await Promise.all(calls.map((call) => assert.rejects(call, { code: "invalid_params", maybeApplied: false })));
    }
  });

  test("invalid options are rejected, without showing the key", async () => {
    for (const options of [{ application: "shop" }, { ca: "/no/such" }, { timeout: 0 }, { timeout: 121_000 }, { key: "top\nsecret" }, { url: "," }, { url: `${node.privateUrl},ftp://a` }]) {
      const { name, message } = await errorOf(backend.api(node.privateUrl, options).emit(note("a")));
      assert.match(name, /TypeError|ValueError/);
      assert.doesNotMatch(message, /secret/);
    }
  });
}

check("JavaScript: values that JSON lacks, and a logged client", async () => {
  const api = new library.Api({ url: node.privateUrl, key: API_KEY });
  await assert.rejects(api.emit(note("a", 1n)), { code: "invalid_params", maybeApplied: false });
  assert.equal((await api.presence({ toJSON: () => "object-id" })).room, "object-id");
  assert.ok(!inspect(api, { depth: 9 }).includes(API_KEY));
});

check("a join or removal that a paused node does not confirm is an error", async (defer) => {
  const [first, , paused] = await startCluster(defer, 3, CONFIG);
  await connectClient(paused, await paused.session("ann"));
  const apis = API_BACKENDS.map((backend) => backend.api(first.privateUrl));
  await Promise.all(apis.map((api) => api.presence("a")));
  await paused.pause();
  const members = { users: ["ann"] };
  const calls = apis.flatMap((api) => [api.join("a", members), api.leave("a", members), api.disconnectUser("ann"), api.logOutUser("bob")]);
  await Promise.all(calls.map((call) => assert.rejects(call, { code: "unconfirmed", unreachable: ["node-2"], maybeApplied: true })));
});

await runChecks();
