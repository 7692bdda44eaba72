// Once a reload has returned, every subscriber meets the new settings, and the others have noticed nothing.
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { check, collect, once, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, createClient, outcomeOf, reconnect, roomsOf, subscribe, takeOffline, tryLogin } from "../../clients/lib/clients.mjs";
import { allowAll, serveJson } from "../../clients/lib/json-server.mjs";
import { startNode } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG, SECRET } from "../../clients/lib/tokens.mjs";
import { requestStream } from "../sse/stream.mjs";

const LOST = [[{ rooms: ["audit"], reason: "forbidden" }]];
const FOR_STAFF = 'require.role = "staff"';

const audit = (...lines) => ["[channels.audit]", 'rooms = ["audit"]', ...lines, ""].join("\n");
const recoverable = (...lines) => audit('class = "recoverable"', ...lines);
/** Adds the logins, and a channel that never changes. */
const complete = (settings) => `${settings}${JWT_CONFIG}[channels.news]\nrooms = ["news"]\nclass = "recoverable"\n`;
const start = (defer, settings) => startNode(defer, complete(settings));
const save = (node, settings) => writeFileSync(join(node.home, "tidings.toml"), complete(settings));

async function reload(node, settings) {
  save(node, settings);
  const { code, stdout, stderr } = await node.run(["reload"]);
  assert.equal(code, 0, stderr);
  return stdout;
}

async function connect(node, claims, channels = ["news", "audit"]) {
  const socket = await connectClient(node, claims ? hs256(claims) : {});
  socket.losses = collect(socket, "rooms:lost");
  for (const channel of channels) assert.ok(Array.isArray(await subscribe(socket, channel)));
  return socket;
}

/** Emits to both rooms, and waits until each socket has the second event. */
async function probe(node, ...sockets) {
  await node.api("POST", "/emit/batch", [{ room: "audit", event: "note", data: "secret" }, { room: "news", event: "note", data: "news" }]);
  await until("the news arrive", () => sockets.every(({ notes }) => notes.includes("news")));
  return sockets.map(({ notes }) => notes.splice(0).includes("secret"));
}

/** Starts a hook for `event`. While `isHeld` is set, it counts its calls, and responds only after `release`. */
async function startHook(defer, event) {
  const { promise: isReleased, resolve: release } = Promise.withResolvers();
  const hook = { isHeld: false, heldCount: 0, release };
  const url = await serveJson(defer, async (_, body) => {
    if (hook.isHeld) {
      hook.heldCount += JSON.parse(body).events.length;
      await isReleased;
    }
    return [200, { results: allowAll(body).results.map((it) => ({ ...it, ...(event.startsWith("snapshot") && { snapshot: "secret" }) })) }];
  });
  return Object.assign(hook, { settings: `[[hooks]]\nurl = "${url}"\nsecret = "${SECRET}"\nevents = ["${event}"]\ntimeout = "30s"\n` });
}

for (const kind of ["live", "conflated", "recoverable"]) {
  check(`a new requirement ends the memberships of outsiders in a ${kind} channel`, async (defer) => {
    const node = await start(defer, audit(`class = "${kind}"`));
    const ann = await connect(node, { sub: "ann", role: "staff" });
    const outsiders = await Promise.all(["eve", "mal", "joe"].map((sub) => connect(node, { sub })));
    const events = [];
    ann.onAny((event) => events.push(event)).on("disconnect", () => events.push("disconnect"));
    assert.equal(await reload(node, audit(`class = "${kind}"`, FOR_STAFF)), "applied: channels.audit\nmemberships ended: 3\n");
    for (const socket of outsiders) assert.deepEqual(await roomsOf(node, socket), ["news"]);
    assert.deepEqual(await probe(node, ...outsiders), [false, false, false]);
    for (const { losses } of outsiders) assert.deepEqual(losses, LOST);
    await until("ann has both events", () => ann.notes.length === 2);
    assert.deepEqual(events, ["note", "note"]);
  });
}

check("SIGHUP ends them too, in event streams and in presence", async (defer) => {
  const node = await start(defer, recoverable("presence = true"));
  const ann = await connect(node, { sub: "ann", role: "staff" });
  const leaves = collect(ann, "presence:leave");
  const stream = await requestStream(defer, `${node.url}/events?subscribe=audit&subscribe=news`, hs256({ sub: "eve" }).token);
  await stream.waitFor("connect");
  save(node, recoverable("presence = true", FOR_STAFF));
  node.child.kill("SIGHUP");
  await until("the reload is logged", () => node.log.includes("ended_memberships=1"));
  assert.deepEqual(await probe(node, ann), [true]);
  assert.deepEqual([[await stream.waitFor("rooms:lost")]], LOST);
  assert.equal(await stream.waitFor("note"), "news");
  await until("ann sees eve leave", () => leaves.some(([{ user }]) => user === "eve"));
});

for (const kind of ["live", "recoverable"]) {
  check(`a deleted ${kind} channel keeps only the members that a backend added`, async (defer) => {
    const node = await start(defer, audit(`class = "${kind}"`));
    const [eve, offline, added] = [await connect(node, { sub: "eve" }), await connect(node, { sub: "joe" }), await connect(node, { sub: "bob" }, ["news"])];
    await node.api("POST", "/rooms/audit/join", { users: ["bob"] });
    await takeOffline(node, offline);
    const restart = kind === "live" ? "" : "requires a restart: channels.audit\n";
    assert.equal(await reload(node, ""), `applied: channels.audit\nmemberships ended: 1\n${restart}`);
    assert.equal(await subscribe(eve, "audit"), "unknown_event");
    assert.deepEqual(await probe(node, eve, added), [false, true]);

    await takeOffline(node, added);
    for (const socket of [offline, added]) await reconnect(node, socket);
    // Until a restart, only a recoverable channel still defines its room.
    const recovers = kind === "recoverable";
    assert.deepEqual([offline.recovered, added.recovered], [recovers, recovers]);
    if (recovers) await until("the missed news arrive", () => offline.notes.includes("news"));
    else for (const socket of [offline, added]) await subscribe(socket, "news");
    assert.deepEqual(offline.notes.splice(0), recovers ? ["news"] : []);
    assert.deepEqual(await probe(node, eve, offline, added), [false, false, recovers]);
    assert.deepEqual([eve.losses, offline.losses, added.losses], [LOST, recovers ? LOST : [], []]);

    await reload(node, audit(`class = "${kind}"`));
    assert.ok(Array.isArray(await subscribe(eve, "audit")));
    assert.deepEqual(await probe(node, eve, offline), [true, false]);
  });

  check(`no recovery restores a ${kind} channel that a restart has deleted`, async (defer) => {
    const node = await start(defer, audit(`class = "${kind}"`));
    const eve = await connect(node, { sub: "eve" });
    await takeOffline(node, eve);
    save(node, "");
    await node.restart();
    await reconnect(node, eve);
    assert.deepEqual([eve.recovered, await roomsOf(node, eve)], [false, []]);
  });
}

check("a new requirement spares the members that a backend added", async (defer) => {
  const node = await start(defer, recoverable());
  const bob = await connect(node, { sub: "bob" }, ["news"]);
  await node.api("POST", "/rooms/audit/join", { users: ["bob"] });
  assert.match(await reload(node, recoverable(FOR_STAFF)), /memberships ended: 0/);
  assert.deepEqual(await probe(node, bob), [true]);
});

check("a renamed channel keeps its members, unless a hook has yet to admit them", async (defer) => {
  const hook = await startHook(defer, "subscribe:guarded*");
  const named = (name) => `${hook.settings}[channels.guarded]\nrooms = ["other"]\nclass = "live"\n[channels.${name}]\nrooms = ["audit"]\nclass = "live"\n`;
  const node = await start(defer, named("audit"));
  const eve = await connect(node, { sub: "eve" });
  assert.match(await reload(node, named("log")), /memberships ended: 0/);
  assert.deepEqual(await probe(node, eve), [true]);
  assert.match(await reload(node, named("guarded_log")), /memberships ended: 1/);
  assert.deepEqual([await probe(node, eve), eve.losses], [[false], LOST]);
});

check("a stricter rule for a value ends the memberships that break it", async (defer) => {
  const docs = (max) => `[channels.doc]\nrooms = ["doc:{id}"]\nclass = "live"\nopen = true\nparams.id.max = ${max}\n`;
  const node = await start(defer, docs(9));
  const eve = await connect(node, { sub: "eve" }, []);
  await subscribe(eve, "doc", { ids: ["a", "long", "longer"] });
  assert.match(await reload(node, docs(1)), /memberships ended: 2/);
  assert.deepEqual(await roomsOf(node, eve), ["doc:a"]);
});

check("a guest loses each channel that closes, and is disconnected with the last", async (defer) => {
  const lobby = (guests) => `[channels.lobby]\nrooms = ["lobby"]\nclass = "live"\nguests = ${guests}\n`;
  const node = await start(defer, recoverable("guests = true") + lobby(true));
  const [guest, idle, ann] = [await connect(node, null, ["audit", "lobby"]), await connect(node, null, []), await connect(node, { sub: "ann" })];
  assert.match(await reload(node, recoverable() + lobby(true)), /memberships ended: 1/);
  assert.deepEqual([await roomsOf(node, guest), await roomsOf(node, idle)], [["lobby"], []]);

  const ends = [guest, idle].map((it) => once(it, "disconnect"));
  assert.match(await reload(node, recoverable() + lobby(false)), /memberships ended: 1/);
  assert.deepEqual((await node.api("GET", "/sockets")).sockets.map(({ id }) => id), [ann.id]);
  for (const [reason] of await Promise.all(ends)) assert.equal(reason, "io server disconnect");
  assert.match(await tryLogin(node, {}), /^!/);
});

for (const event of ["subscribe:audit", "snapshot:audit"]) {
  for (const [change, settings] of [["a new requirement", recoverable(FOR_STAFF)], ["a deletion", ""]]) {
    check(`${change} stops a subscription that waits for ${event}`, async (defer) => {
      const hook = await startHook(defer, event);
      const node = await start(defer, hook.settings + recoverable());
      const eve = await connect(node, { sub: "eve" }, ["news"]);
      hook.isHeld = true;
      const reply = eve.emitWithAck("subscribe:audit", {});
      await until("the hook is asked", () => hook.heldCount === 1);
      // A hook may not name a missing channel.
      await reload(node, settings && hook.settings + settings);
      await node.emit("audit", "secret");
      hook.release();
      assert.equal((await reply).snapshot, undefined);
      assert.deepEqual([await roomsOf(node, eve), await probe(node, eve)], [["news"], [false]]);
    });
  }
}

check("a reload reaches clients that wait for the connect hook", async (defer) => {
  const hook = await startHook(defer, "connect");
  const node = await start(defer, hook.settings + recoverable("guests = true"));
  const [eve, ann] = [await connect(node, { sub: "eve" }), await connect(node, { sub: "ann", role: "staff" })];
  for (const socket of [eve, ann]) await takeOffline(node, socket);
  hook.isHeld = true;
  const outcomes = [reconnect(node, eve), reconnect(node, ann), outcomeOf(createClient(node, {}))];
  await until("the hook is asked", () => hook.heldCount === 3);
  await reload(node, hook.settings + recoverable(FOR_STAFF));
  await node.emit("audit", "secret");
  hook.release();
  assert.deepEqual((await Promise.all(outcomes)).map((it) => it === "connected"), [true, true, false]);
  assert.deepEqual([await probe(node, eve, ann), eve.losses, ann.losses], [[false, true], LOST, []]);
});

await runChecks();
