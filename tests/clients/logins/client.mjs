// @tidings/client, as packed, against a node. Each check has its own user and rooms.
import assert from "node:assert/strict";
import { isDeepStrictEqual } from "node:util";
import { check, collect, runChecks, until } from "../lib/check.mjs";
import { roomsOf, takeOffline } from "../lib/clients.mjs";
import { serveJson } from "../lib/json-server.mjs";
import { atExit, startNode } from "../lib/node.mjs";
import { folder } from "../link/installed.mjs";
import { hs256, SECRET } from "./tokens.mjs";

const { connect } = await import(`${folder}/node_modules/@tidings/client/dist/index.js`);

const TIMEOUT_MS = 30_000;
const CONFIG = `[auth.jwt]
secret = "${SECRET}"
leeway = "30s"
[channels]
chat = { rooms = ["chat:{id}"], class = "recoverable", history = true }
short = { rooms = ["short:{id}"], class = "recoverable", history = true, max_entries = 3 }
inbox = { rooms = ["inbox:{user}"], class = "recoverable", history = true }
plain = { rooms = ["plain:{id}"], class = "recoverable" }
live = { rooms = ["live:{id}"] }
price = { rooms = ["price:{id}"], class = "conflated" }
lobby = { rooms = ["lobby:{id}"], presence = true }
team = { rooms = ["team:{id}"], params.id.claim = "teams" }`;
const node = await startNode(atExit, CONFIG);

function open(defer, sub, options) {
  const errors = [];
  const defaults = { transports: ["websocket"], reconnection: false, getToken: () => hs256({ sub }).token };
  const client = connect(node.url, { ...defaults, onError: ({ code }) => errors.push(code), ...options });
  const sent = [];
  client.socket.onAnyOutgoing((name) => sent.push(name));
  defer(client.close);
  return Object.assign(client, { errors, sent });
}

async function waitForEqual(probe, expected) {
  const isEqual = async () => isDeepStrictEqual(await probe(), expected);
  await until("equal", isEqual, TIMEOUT_MS).catch(async () => assert.deepEqual(await probe(), expected));
}

/** Subscribes. `next` waits for exactly these calls since the previous `next`. */
function watch(client, channel, params, options) {
  const [calls, expected] = [[], []];
  const stop = client.subscribe(channel, params, {
    onEvent: (name, ...args) => calls.push(...(name === "note" ? args : [name])),
    onReset: () => calls.push("reset"),
    onSubscribed: ({ complete }) => calls.push(complete ? "ready" : "incomplete"),
    onError: ({ code }) => calls.push(code),
    ...options,
  });
  const next = (...more) => {
    expected.push(...more);
    return waitForEqual(() => calls, expected);
  };
  return { stop, next };
}

async function emit(room, ...values) {
  for (const value of values) await node.api("POST", "/emit", { rooms: [room].flat(), event: "note", data: value });
}

const waitForRooms = ({ socket }, rooms) => waitForEqual(() => socket.connected && roomsOf(node, socket), rooms);

/** Ends the socket so that it cannot recover, runs `action`, and connects again. */
async function whileGone({ socket }, action) {
  const path = `/api/v1/sockets/${socket.id}`;
  socket.disconnect();
  await waitForEqual(async () => (await node.request("GET", path)).status, 404);
  await action();
  socket.connect();
}

check("listeners share a subscription, also late ones and those that remount", async (defer) => {
  await emit("chat:a", 1, 2, 3);
  const client = open(defer, "a");
  const join = () => watch(client, "chat", { id: "a" }, { last: 2 });
  join().stop();
  const first = join();
  await first.next(2, 3, "ready");
  await emit("chat:a", "text");
  await first.next("text");
  const second = join();
  await second.next(3, "text", "ready");
  first.stop();
  second.stop();
  const third = join();
  await emit("chat:a", 5);
  await third.next(3, "text", "ready", 5);
  await first.next();
  assert.deepEqual(client.sent, ["subscribe:chat"]);
  third.stop();
  await waitForRooms(client, []);
});

check("a late listener gets a longer history than the first", async (defer) => {
  await emit("chat:b", 1, 2, 3);
  const client = open(defer, "b");
  const first = watch(client, "chat", { id: "b" }, { last: 1 });
  await first.next(3, "ready");
  await watch(client, "chat", { id: "b" }, { all: true }).next(1, 2, 3, "ready");
  await first.next("reset", 3, "ready");
});

check("a late listener gets the presence", async (defer) => {
  const client = open(defer, "c");
  const [first, second] = [[], []];
  client.subscribe("lobby", { id: "c" }, { onEvent: (name) => first.push(name) });
  await waitForEqual(() => first.toSorted(), ["presence:here", "presence:join"]);
  client.subscribe("lobby", { id: "c" }, { onEvent: (name) => second.push(name) });
  await waitForEqual(() => second[0], "presence:here");
});

check("a late listener gets the conflated value", async (defer) => {
  const client = open(defer, "d");
  const first = watch(client, "price", { id: "d" });
  await first.next("ready");
  await emit("price:d", 1);
  await first.next(1);
  await watch(client, "price", { id: "d" }).next(1, "ready");
});

check("overlapping subscriptions get their own events, and end separately", async (defer) => {
  const client = open(defer, "e");
  const both = watch(client, "live", { ids: ["e1", "e2"] });
  const one = watch(client, "live", { id: "e2" });
  await one.next("ready");
  await emit("live:e1", 1);
  await both.next("ready", 1);
  await emit(["live:e1", "live:e2"], 2);
  await both.next(2);
  both.stop();
  await waitForRooms(client, ["live:e2"]);
  await emit("live:e2", 3);
  await one.next(2, 3);
});

check("an emit to two recoverable rooms reaches each subscription once", async (defer) => {
  await emit(["chat:f1", "chat:f2"], 1);
  const client = open(defer, "f");
  const [first, second] = ["f1", "f2"].map((id) => watch(client, "chat", { id }, { all: true }));
  await second.next(1, "ready");
  await first.next(1, "ready");
  await emit(["chat:f1", "chat:f2"], 2);
  await first.next(2);
  await second.next(2);
});

check("a recovery delivers missed events, and applies changes made offline", async (defer) => {
  const client = open(defer, "g");
  const [kept, dropped] = ["g1", "g2"].map((id) => watch(client, "plain", { id }));
  await dropped.next("ready");
  await takeOffline(node, client.socket);
  dropped.stop();
  watch(client, "plain", { id: "g3" });
  await emit("plain:g1", 1);
  await emit("plain:g2", 2);
  client.socket.connect();
  await waitForRooms(client, ["plain:g1", "plain:g3"]);
  await kept.next("ready", 1);
  await dropped.next();
});

check("without a recovery, the history fills the gap or the listener is reset", async (defer) => {
  const client = open(defer, "h");
  const channels = ["chat", "short", "plain"];
  const [chat, short, plain] = channels.map((name) => watch(client, name, { id: "h" }, { all: name === "short" }));
  await waitForEqual(() => client.status, "live");
  for (const name of channels) await emit(`${name}:h`, 1);
  for (const listener of [chat, short, plain]) await listener.next("ready", 1);
  await whileGone(client, async () => {
    for (const name of channels) await emit(`${name}:h`, 2, 3, 4, 5, 6);
    await waitForEqual(async () => (await node.api("GET", "/rooms/short:h/history")).events.length, 3);
  });
  await chat.next(2, 3, 4, 5, 6);
  await short.next("reset", 4, 5, 6, "incomplete");
  await plain.next("reset", "ready");
});

for (const [id, hook] of [["request", "onAnyOutgoing"], ["acknowledgement", "onAny"]]) {
  check(`a lost ${id} causes no gap and no repeat`, async (defer) => {
    await emit(`chat:${id}`, 1, 2, 3);
    const client = open(defer, id, { reconnection: true, reconnectionDelay: 10 });
    let cuts = 0;
    client.socket[hook](() => cuts++ === 0 && client.socket.io.engine.transport.close());
    const chat = watch(client, "chat", { id }, { all: true });
    await chat.next(1, 2, 3, "ready");
    await emit(`chat:${id}`, 4);
    await chat.next(4);
    assert.ok(client.sent.length > 1);
  });
}

check("another user and a logout reset the listeners and abort their loads", async (defer) => {
  let sub = "i1";
  await emit("inbox:i1", 1);
  await emit("inbox:i2", 2);
  await emit("chat:i", 3);
  const client = open(defer, sub, { getToken: () => hs256({ sub }).token });
  const signals = [];
  const inbox = watch(client, "inbox", {}, { last: 5, onSubscribed: ({ signal }) => signals.push(signal) });
  const chat = watch(client, "chat", { id: "i" }, { last: 5 });
  await chat.next(3, "ready");
  await takeOffline(node, client.socket);
  sub = "i2";
  client.socket.connect();
  await inbox.next(1, "reset", 2);
  await chat.next("reset", 3, "ready");
  assert.deepEqual(signals.map(({ aborted }) => aborted), [true, false]);
  await node.api("DELETE", "/users/i2/sessions");
  await inbox.next("reset");
  assert.equal(client.status, "logged out");
});

check("a removal is reported, and a recovery does not undo it", async (defer) => {
  const client = open(defer, "j");
  const chat = watch(client, "chat", { id: "j" });
  await chat.next("ready");
  await node.api("POST", "/rooms/chat:j/leave", { users: ["j"] });
  await chat.next("removed");
  await takeOffline(node, client.socket);
  client.socket.connect();
  await waitForEqual(() => client.status, "live");
  await waitForRooms(client, []);
  await chat.next();
});

check("a token is renewed in place, and its claims apply", async (defer) => {
  // The node's leeway keeps these tokens valid on a slow machine.
  let teams = ["k1"];
  const client = open(defer, "k", { getToken: () => hs256({ sub: "k", teams }, { expiresIn: 2 }).token });
  const disconnects = collect(client.socket, "disconnect");
  for (const id of ["k1", "k2"]) client.subscribe("team", { id });
  await waitForRooms(client, ["team:k1"]);
  await waitForEqual(() => client.errors[0], "forbidden");
  teams = ["k2"];
  await waitForRooms(client, ["team:k2"]);
  assert.deepEqual(disconnects, []);
});

check("a failing getToken and an expired token are retried with a backoff", async (defer) => {
  const times = [];
  const getToken = async () => {
    if (times.push(performance.now()) === 1) throw new Error("offline");
    return hs256({ sub: "l" }, { expiresIn: times.length === 2 ? -60 : 3600 }).token;
  };
  const client = open(defer, "l", { getToken, reconnection: true, reconnectionDelay: 10 });
  await watch(client, "chat", { id: "l" }).next("ready");
  assert.deepEqual(client.errors, ["token_unavailable", "expired_token"]);
  assert.ok(times[1] - times[0] > 900 && times[2] - times[1] > 3900, String(times));
});

check("a refusal or an exception affects only its own listener", async (defer) => {
  const client = open(defer, "m");
  const throwing = watch(client, "plain", { id: "m" }, { onEvent: () => assert.fail() });
  const healthy = watch(client, "plain", { id: "m" });
  await healthy.next("ready");
  await watch(client, "plain", { id: "m" }, { last: 1 }).next("forbidden");
  await watch(client, "weather").next("unknown_event");
  await emit("plain:m", 1);
  await throwing.next("ready", "handler_failed");
  await healthy.next(1);
});

check("a subscription is retried while its hook is unavailable", async (defer) => {
  let calls = 0;
  const url = await serveJson(defer, (_, body) => (calls++ ? [200, { results: JSON.parse(body).events.map(({ id }) => ({ id, snapshot: calls })) }] : [500, {}]));
  const hooked = await startNode(defer, `${CONFIG}\n[[hooks]]\nurl = "${url}"\nsecret = "${SECRET}"\nevents = ["snapshot:plain"]`);
  const client = connect(hooked.url, { auth: hs256({ sub: "n" }) });
  defer(client.close);
  await watch(client, "plain", { id: "n" }).next("unavailable", "ready");
  const { snapshot } = await new Promise((onSubscribed) => client.subscribe("plain", { id: "n" }, { onSubscribed }));
  assert.equal(snapshot, 3, "a late listener gets a fresh snapshot");
});

await runChecks();
