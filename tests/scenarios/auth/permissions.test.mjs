// Room permissions from claims, guests, presence, and events between clients.
// needs: nodes=2
import assert from "node:assert/strict";
import { check, collect, once, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, roomsOf, subscribe, tryLogin, userOf } from "../../clients/lib/clients.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { startCluster, startNode } from "../../clients/lib/node.mjs";
import { waitUntilReplicated } from "../../clients/lib/replication.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";

const CONFIG = JWT_CONFIG + docExample("auth.md", "auth-permissions");

const send = async (socket, event, argument) => (await socket.emitWithAck(event, argument)).error?.code ?? "ok";

async function member(node, sub, options) {
  const socket = await connectClient(node, hs256({ sub, name: sub.toUpperCase(), email: "private", projects: ["a"] }), options);
  socket.here = once(socket, "presence:here");
  await subscribe(socket, "project");
  return socket;
}

for (const way of ["token", "session"]) {
  check(`the claims of a ${way} decide which rooms a client joins`, async (defer) => {
    const node = await startNode(defer, CONFIG);
    const connect = async (sub, claims) => connectClient(node, way === "token" ? hs256({ sub, ...claims }) : await node.session(sub, claims));
    const ann = await connect("ann", { org_id: 42, projects: ["a", 7], realm_access: { roles: ["user", "auditor"] } });
    assert.deepEqual(await subscribe(ann, "org"), ["42"]);
    assert.equal(await subscribe(ann, "org", { org: "43" }), "forbidden");
    assert.deepEqual(await ann.emitWithAck("subscribe:project", { ids: [7, "b"] }), {
      ok: true,
      joined: ["7"],
      rejected: [{ value: "b", code: "forbidden" }],
    });
    assert.equal(await subscribe(ann, "project", { projectId: "a" }), "invalid_params");
    assert.deepEqual(await subscribe(ann, "audit"), ["audit"]);
    assert.deepEqual(await roomsOf(node, ann), ["audit", "org:42", "project:7"]);

    for (const claims of [undefined, { org_id: "", projects: [], realm_access: "admin" }, { org_id: {}, projects: "ab" }]) {
      const bob = await connect("bob", claims);
      for (const [channel, params] of [["org", { org: "42" }], ["project", { id: "a" }], ["audit"]]) {
        assert.equal(await subscribe(bob, channel, params), "forbidden", `${channel} with ${JSON.stringify(claims)}`);
      }
      await subscribe(bob, "org");
      assert.deepEqual(await roomsOf(node, bob), []);
    }
  });
}

check("a session's claims reach every node, survive a restart, and can be replaced", async (defer) => {
  const [first, second] = await startCluster(defer, 2, CONFIG);
  const auth = await first.session("ann", { projects: ["a", "b"] });
  await second.restart("SIGKILL");
  await waitUntilReplicated([first, second]);
  const socket = await connectClient(second, auth);
  assert.deepEqual(await subscribe(socket, "project"), ["a", "b"]);
  await first.api("POST", "/sessions", { ...auth, claims: { projects: ["b"] } });
  await until("the room is left", async () => String(await roomsOf(second, socket)) === "project:b");
  assert.deepEqual((await second.api("GET", `/sessions/${auth.sessionID}`)).claims, { projects: ["b"] });
  for (const claims of [[], "admin", { padding: "x".repeat(17_000) }]) {
    assert.equal((await first.request("POST", "/api/v1/sessions", { userId: "ann", claims })).status, 400);
  }
});

check("check says who can join, and a rejection names its cause", async (defer) => {
  const node = await startNode(defer, `${CONFIG}[channels.chat]\nrooms = ["chat:{id}", "seen:{user}:{id}"]\nclass = "live"\nopen = true`);
  assert.match((await node.run(["check"])).stdout, /every user may join chat:\{id\}\n.*only its own user/);
  const ann = await connectClient(node, hs256({ sub: "ann", projects: ["a"] }));
  for (const [event, argument, cause] of [
    ["subscribe:org", { org: "a" }, /"org_id" is missing/],
    ["subscribe:project", { id: "b" }, /not in the login's claim "projects"/],
    ["subscribe:project", { id: ["a"] }, /^id is not allowed: .* a list goes in ids/],
    ["auth:refresh", hs256({ sub: "ann", padding: "x".repeat(25_000) }), /larger than 32 KiB/],
  ]) {
    assert.match((await ann.emitWithAck(event, argument)).error.message, cause);
  }
  ann.emit("subscribe:project", { ids: ["a", "b"] });
  await until("the log names it", () => node.log.includes("forbidden in subscribe:project for ann"));
});

check("a guest may join only channels for guests", async (defer) => {
  const node = await startNode(defer, CONFIG);
  const [guest, ann] = [await connectClient(node, {}), await connectClient(node, hs256({ sub: "ann" }))];
  assert.equal(await userOf(node, guest), `anonymous-${guest.id}`);
  for (const socket of [guest, ann]) assert.deepEqual(await subscribe(socket, "news"), ["news"]);
  for (const channel of ["org", "audit"]) assert.equal(await subscribe(guest, channel), "unauthorized");
  assert.equal(await send(guest, "order:place", {}), "unauthorized");
  await node.emit("news", "headline");
  await until("both have the event", () => guest.notes.length + ann.notes.length === 2);

  const impostor = await connectClient(node, { userId: "ann" });
  assert.notEqual(await userOf(node, impostor), "ann");
  assert.equal(await tryLogin(node, { token: "x" }), "!invalid_token");
  assert.equal(await tryLogin(node, { sessionID: "x", userId: "ann" }), "!invalid_session");
});

check("no value from a client or a claim names another user's room", async (defer) => {
  const channels = `
    [channels.inbox]
    rooms = ["inbox:{user}-{folder}"]
    class = "live"
    open = true
    [channels.team]
    rooms = ["team:{user}:{team}"]
    class = "live"
    params.team.claim = "teams"`;
  const node = await startNode(defer, JWT_CONFIG + channels);
  const ann = await connectClient(node, hs256({ sub: "ann", teams: ["x:y", "z"] }));
  assert.equal(await subscribe(ann, "inbox", { folder: "marie-private" }), "invalid_params");
  assert.deepEqual(await subscribe(ann, "team"), ["z"]);
  assert.deepEqual(await subscribe(await connectClient(node, hs256({ sub: "ann-marie" })), "inbox", { folder: "private" }), ["private"]);

  const withHyphens = channels.replace("open = true", 'open = true\nparams.folder.chars = "a-z-"');
  const strict = await startNode(defer, `auth.user_id_chars = "a-z0-9"\n${JWT_CONFIG}${withHyphens}`);
  assert.deepEqual(await subscribe(await connectClient(strict, hs256({ sub: "ann" })), "inbox", { folder: "to-do" }), ["to-do"]);
  assert.equal(await tryLogin(strict, hs256({ sub: "ann-marie" })), "!invalid_user");
  await assert.rejects(strict.session("ann-marie"), /400.*auth\.user_id_chars/);
  assert.match((await strict.run(["token", "check", hs256({ sub: "ann-marie" }).token])).stdout, /outside auth\.user_id_chars/);
});

check("a user whose own room a channel gives to another cannot connect", async (defer) => {
  const node = await startNode(defer, `${JWT_CONFIG}[channels.feed]\nrooms = ["user:{user}:feed"]\nclass = "live"`);
  assert.equal(await tryLogin(node, hs256({ sub: "ann" })), "ann");
  assert.equal(await tryLogin(node, hs256({ sub: "ann:feed" })), "!invalid_user");
});

check("the rule for user ids does not apply to generated ones", async (defer) => {
  const node = await startNode(defer, '[auth]\nmode = "none"\nuser_id_chars = "0-9"');
  assert.match(await tryLogin(node, {}), /^anonymous-/);
  assert.equal(await tryLogin(node, { userId: "ann" }), "!invalid_user");
});

check("only the channel that lists a client event can permit it", async (defer) => {
  const channels = `[channels]
    view = { rooms = ["doc:{id}"], class = "live", params.id.claim = "views" }
    edit = { rooms = ["doc:{id}"], class = "live", params.id.claim = "edits", client_events = ["change"] }
    read = { rooms = ["note:{id}"], class = "live", open = true }
    write = { rooms = ["note:{id}"], class = "live", open = true, params.id.chars = "0-9", client_events = ["change"] }`;
  const node = await startNode(defer, JWT_CONFIG + channels);
  const ann = await connectClient(node, hs256({ sub: "ann", views: ["a", "b"], edits: ["b"] }));
  await subscribe(ann, "view");
  assert.equal(await send(ann, "change", { room: "doc:a" }), "forbidden");
  assert.equal(await send(ann, "change", { room: "doc:b" }), "ok");
  assert.deepEqual(await subscribe(ann, "read", { ids: ["1", "x"] }), ["1", "x"]);
  assert.equal(await send(ann, "change", { room: "note:1" }), "ok");
  assert.equal(await send(ann, "change", { room: "note:x" }), "forbidden");
});

check("presence shows the chosen claims, across nodes", async (defer) => {
  const [first, second] = await startCluster(defer, 2, CONFIG);
  const ann = await member(first, "ann");
  const joins = collect(ann, "presence:join");
  await member(second, "bob");
  const [joined] = await until("ann sees bob", () => joins.find(([{ user }]) => user === "bob"));
  assert.deepEqual(joined, { room: "project:a", user: "bob", claims: { name: "BOB" } });
  const [here] = await (await member(first, "ann")).here;
  assert.deepEqual(here.claims, { ann: { name: "ANN" }, bob: { name: "BOB" } });
});

check("a client event reaches the other members on every node and transport, with its sender", async (defer) => {
  const [first, second] = await startCluster(defer, 2, CONFIG);
  const ann = await member(first, "ann");
  const receivers = [await member(first, "bob"), await member(second, "cy"), await member(second, "di", { transports: ["polling"] })];
  const [echoes, ...received] = [ann, ...receivers].map((socket) => collect(socket, "cursor"));
  // More than the 100 other events that a user may send in a minute.
  const expected = Array.from({ length: 150 }, (_, x) => ({ room: "project:a", user: "ann", socket: ann.id, data: { x, user: "root" } }));
  for (const { room, data } of expected) ann.emit("cursor", { room, data });
  await until("all events arrive", () => received.every(({ length }) => length >= expected.length));
  for (const events of received) assert.deepEqual(events.flat(), expected);
  assert.deepEqual(await subscribe(ann, "news"), ["news"]);
  assert.deepEqual(echoes, []);
});

check("client events are limited in name, room, size and rate, and are not stored", async (defer) => {
  const config = `limits.client_events_per_minute_per_user = 9\n${CONFIG}`;
  const node = await startNode(defer, config);
  const [ann, bob] = [await member(node, "ann"), await member(node, "bob")];
  await subscribe(ann, "news");
  const received = collect(bob, "typing");
  assert.equal(await send(ann, "task:changed", { room: "project:a" }), "unknown_event");
  for (const room of ["project:b", "news", "user:ann", bob.id]) assert.equal(await send(ann, "typing", { room }), "forbidden");
  for (const argument of ["project:a", { room: "project:a", user: "root" }, { room: "project:a", data: "x".repeat(10_001) }]) {
    assert.equal(await send(ann, "typing", argument), "invalid_params");
  }
  const outcomes = [];
  while (outcomes.at(-1) !== "rate_limited") outcomes.push(await send(ann, "typing", { room: "project:a" }));
  assert.deepEqual(outcomes, ["ok", "ok", "rate_limited"]);
  await node.emit("project:a", "last");
  await until("the last event", () => bob.notes.length);
  assert.equal(received.length, 2);
  const { events } = await node.api("GET", "/rooms/project:a/history");
  assert.deepEqual(events.map(({ event }) => event), ["note"]);
});

check("doctor, check and the log warn of a room that needs two permissions", async (defer) => {
  const start = (room) => startNode(defer, `${JWT_CONFIG}[channels]
    public = { rooms = ["${room}"], class = "live", open = true }
    notes = { rooms = ["doc:{id}:notes"], class = "live", open = true, require.role = "staff" }`);
  const findingsOf = async (node) => (await node.run(["doctor"])).stdout.match(/^warn\w* +access .*/gim) ?? [];
  const [node, warning] = [await start("doc:public:{id}"), /nobody can subscribe to/];
  assert.match((await findingsOf(node)).join(), warning);
  const { code, stdout, stderr } = await node.run(["check"]);
  assert.equal(code, 0);
  assert.match(stdout + stderr, warning);
  await until("the warning is logged", () => warning.test(node.log));
  assert.deepEqual(await findingsOf(await start("public:{id}")), []);
});

await runChecks();
