// @tidings/client, as packed, against a node. Each check has its own user and rooms.
// needs: nodes=4
import assert from "node:assert/strict";
import { isDeepStrictEqual } from "node:util";
import { Server } from "socket.io";
import { startOldNode } from "../../clients/lib/age.mjs";
import { check, collect, runChecks, until } from "../../clients/lib/check.mjs";
import { roomsOf, takeOffline } from "../../clients/lib/clients.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { atExit, startNode } from "../../clients/lib/node.mjs";
import { folder } from "../../clients/link/installed.mjs";
import "./client-mobile.mjs";
import "./client-user-change.mjs";
import { hs256, SECRET } from "../../clients/lib/tokens.mjs";

const { connect } = await import(`${folder}/node_modules/@tidings/client/dist/index.js`);

const TIMEOUT_MS = 30_000;
const CONFIG = `[auth.jwt]
secret = "${SECRET}"
leeway = "30s"
[channels]
chat = { rooms = ["chat:{id}"], open = true, class = "recoverable", history = true }
short = { rooms = ["short:{id}"], open = true, class = "recoverable", history = true, max_entries = 3 }
inbox = { rooms = ["inbox:{user}"], class = "recoverable", history = true }
plain = { rooms = ["plain:{id}"], open = true, class = "recoverable" }
live = { rooms = ["live:{id}"], open = true, class = "live" }
price = { rooms = ["price:{id}"], open = true, class = "conflated" }
lobby = { rooms = ["lobby:{id}"], open = true, class = "live", presence = true }
team = { rooms = ["team:{id}"], class = "live", params.id.claim = "teams" }`;
const node = await startNode(atExit, CONFIG);

function open(defer, sub, options, { url } = node) {
  const errors = [];
  const defaults = { transports: ["websocket"], reconnection: false, getToken: () => hs256({ sub }).token };
  const client = connect(url, { ...defaults, onError: ({ code }) => errors.push(code), ...options });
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
async function whileGone({ socket }, action, at = node) {
  const path = `/api/v1/sockets/${socket.id}`;
  socket.disconnect();
  await waitForEqual(async () => (await at.request("GET", path)).status, 404);
  await action();
  socket.connect();
}

check("equal listeners share a request, and one that remounts stays in its room", async (defer) => {
  await emit("chat:a", 1, 2, 3);
  const client = open(defer, "a");
  const join = () => watch(client, "chat", { id: "a" }, { last: 2 });
  join().stop();
  const [first, twin] = [join(), join()];
  await twin.next(2, 3, "ready");
  twin.stop();
  await first.next(2, 3, "ready");
  await emit("chat:a", "text");
  await first.next("text");
  const second = join();
  await second.next(3, "text", "ready");
  first.stop();
  second.stop();
  const third = join();
  await third.next(3, "text", "ready");
  await emit("chat:a", 5);
  await third.next(5);
  await first.next();
  assert.deepEqual(client.sent, Array(3).fill("subscribe:chat"));
  third.stop();
  await waitForRooms(client, []);
});

check("a late listener gets a longer history than the first", async (defer) => {
  await emit("chat:b", 1, 2, 3);
  const client = open(defer, "b");
  const first = watch(client, "chat", { id: "b" }, { last: 1 });
  await first.next(3, "ready");
  await watch(client, "chat", { id: "b" }, { all: true }).next(1, 2, 3, "ready");
  await emit("chat:b", 4);
  await first.next(4);
});

/** Starts a node whose snapshots of `channel` wait. `nextSnapshot` returns a function that answers one. */
async function startWithSlowSnapshots(defer, channel) {
  const pending = [];
  const url = await serveJson(defer, async (_, body) => {
    await new Promise((answer) => pending.push(answer));
    return [200, { results: JSON.parse(body).events.map(({ id }) => ({ id, snapshot: 0 })) }];
  });
  const hook = `[[hooks]]\nurl = "${url}"\nsecret = "${SECRET}"\nevents = ["snapshot:${channel}"]\ntimeout = "30s"`;
  const hooked = await startNode(defer, `${CONFIG}\n${hook}`);
  return {
    client: open(defer, "a", {}, hooked),
    note: (data) => hooked.api("POST", "/emit", { room: "chat:a", event: "note", data }),
    nextSnapshot: () => until("a snapshot is requested", () => pending.shift(), TIMEOUT_MS),
  };
}

check("a late listener's earlier events include those that another room's snapshot holds back", async (defer) => {
  const { client, note, nextSnapshot } = await startWithSlowSnapshots(defer, "plain");
  await note(1);
  const first = watch(client, "chat", { id: "a" }, { last: 1 });
  await first.next(1, "ready");
  watch(client, "plain", { id: "a" });
  const answer = await nextSnapshot();
  for (const value of [2, 3]) await note(value);
  const [all, last] = [{ all: true }, { last: 1 }].map((range) => watch(client, "chat", { id: "a" }, range));
  await all.next(1, 2, 3, "ready");
  await last.next(3, "ready");
  await note(4);
  answer();
  await Promise.all([first.next(2, 3, 4), all.next(4), last.next(4)]);
});

check("a late listener's earlier events end where its own snapshot begins", async (defer) => {
  const { client, note, nextSnapshot } = await startWithSlowSnapshots(defer, "chat");
  const first = watch(client, "chat", { id: "a" }, { last: 1 });
  const answerFirst = await nextSnapshot();
  await note(1);
  const second = watch(client, "chat", { id: "a" }, { all: true });
  // This reply shows that the node has the second request.
  await watch(client, "live", { id: "a" }).next("ready");
  answerFirst();
  const answerSecond = await nextSnapshot();
  await note(2);
  answerSecond();
  await first.next("ready", 1, 2);
  await second.next(1, "ready", 2);
});

check("a late listener gets the presence", async (defer) => {
  const client = open(defer, "c");
  const [first, second] = [[], []];
  client.subscribe("lobby", { id: "c" }, { onEvent: (name) => first.push(name) });
  await waitForEqual(() => first.toSorted(), ["presence:here", "presence:join"]);
  client.subscribe("lobby", { id: "c" }, { onEvent: (name) => second.push(name) });
  await waitForEqual(() => second[0], "presence:here");
  assert.equal(first.length, 2);
});

check("a late listener gets the conflated value", async (defer) => {
  const client = open(defer, "d");
  const first = watch(client, "price", { id: "d" });
  await first.next("ready");
  await emit("price:d", 1);
  await first.next(1);
  await watch(client, "price", { id: "d" }).next(1, "ready");
  await first.next();
});

check("overlapping subscriptions get their own events, and end separately", async (defer) => {
  const client = open(defer, "e");
  const both = watch(client, "live", { ids: ["e1", "e2"] });
  const one = watch(client, "live", { id: "e2" });
  await one.next("ready");
  await both.next("ready");
  await emit("live:e1", 1);
  await both.next(1);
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
  await kept.next("ready");
  await takeOffline(node, client.socket);
  dropped.stop();
  watch(client, "plain", { id: "g3" });
  await emit("plain:g1", 1);
  await emit("plain:g2", 2);
  client.socket.connect();
  await waitForRooms(client, ["plain:g1", "plain:g3"]);
  await kept.next(1);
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

check("an old node gives no proof for a new room, but fills its gaps without a reset", async (defer) => {
  const old = await startOldNode(defer, CONFIG, ["old"]);
  await old.emit("chat:old", 1);
  const client = open(defer, "old", {}, old);
  const [chat, empty] = [watch(client, "chat", { id: "old" }, { all: true }), watch(client, "inbox", {}, { last: 5 })];
  await chat.next(1, "incomplete");
  await empty.next("incomplete");
  await whileGone(client, () => Promise.all([old.emit("chat:old", 2), old.emit("inbox:old", 3)]), old);
  await chat.next(2);
  await empty.next(3);
  await waitForEqual(() => client.status, "live");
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
  await inbox.next(1);
  await takeOffline(node, client.socket);
  sub = "i2";
  client.socket.connect();
  await inbox.next("reset", 2);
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

check("a user whom the backend has joined gets the earlier events and the presence", async (defer) => {
  await emit("chat:o", 1);
  const client = open(defer, "o");
  const [notes, lists] = ["note", "presence:here"].map((name) => collect(client.socket, name));
  await waitForEqual(() => client.status, "live");
  for (const room of ["chat:o", "lobby:o"]) await node.api("POST", `/rooms/${room}/join`, { users: ["o"] });
  await emit("chat:o", 2);
  await waitForEqual(() => [notes.length, lists.length], [1, 1]);
  await watch(client, "chat", { id: "o" }, { last: 5 }).next(1, 2, "ready");
  await watch(client, "lobby", { id: "o" }).next("ready", "presence:here");
});

check("listeners that start during a stream of events get each one once", async (defer) => {
  const client = open(defer, "p");
  const numbers = [...Array(40).keys()];
  const lists = numbers.map(() => []);
  for (const number of numbers) {
    client.subscribe("chat", { id: "p" }, { all: true, onEvent: (_, value) => lists[number].push(value) });
    await emit("chat:p", number);
  }
  await waitForEqual(() => lists, numbers.map(() => numbers));
});

check("overlapping subscriptions resume in rooms that had no event", async (defer) => {
  await emit("chat:q1", "old");
  const client = open(defer, "q");
  const listeners = [["q1"], ["q1", "q2"]].map((ids) => watch(client, "chat", { ids }));
  for (const listener of listeners) await listener.next("ready");
  await whileGone(client, () => emit("chat:q1", 1));
  for (const listener of listeners) await listener.next(1);
});

check("a recovery resets a live room's listener, and keeps a removal made offline", async (defer) => {
  const client = open(defer, "r");
  const [kept, removed] = ["r1", "r2"].map((id) => watch(client, "live", { id }));
  for (const listener of [kept, removed]) await listener.next("ready");
  await takeOffline(node, client.socket);
  await node.api("POST", "/rooms/live:r2/leave", { users: ["r"] });
  client.socket.connect();
  await waitForEqual(() => client.status, "live");
  await kept.next("reset", "ready");
  await removed.next("removed");
  await waitForRooms(client, ["live:r1"]);
  assert.deepEqual([kept.stop.status, removed.stop.status], ["live", "removed"]);
  watch(client, "live", { id: "r2" });
  await removed.next("reset", "ready");
});

const startLimitedNode = (defer, events, rooms) =>
  startNode(defer, CONFIG, {
    env: { TIDINGS_LIMITS__EVENTS_PER_MINUTE_PER_USER: `${events}`, TIDINGS_LIMITS__SUBSCRIPTIONS_PER_USER: `${rooms}` },
  });

check("each page of a table goes out at once, and paging stays within the default limits", async (defer) => {
  const client = open(defer, "s", {}, await startLimitedNode(defer, 100, 50));
  await waitForEqual(() => client.status, "live");
  for (let page = 0; page < 16; page++) {
    const rows = Array.from({ length: 30 }, (_, row) => watch(client, "price", { id: `${page}-${row}` }));
    await Promise.resolve();
    assert.equal(client.sent.splice(0).length, page ? 31 : 30);
    for (const row of rows) await row.next("ready");
    for (const row of rows) row.stop();
  }
});

check("tabs pause after rate_limited, stay logged in, and can still leave", async (defer) => {
  const limited = await startLimitedNode(defer, 1, 50);
  const tabs = Array.from({ length: 5 }, () => open(defer, "t", {}, limited));
  const first = watch(tabs[0], "live", { id: "t" });
  await first.next("ready");
  for (const tab of tabs) await watch(tab, "live", { id: "t1" }).next("rate_limited");
  watch(tabs[0], "live", { id: "t2" });
  first.stop();
  await waitForEqual(() => roomsOf(limited, tabs[0].socket), []);
  assert.deepEqual(tabs[0].sent, ["subscribe:live", "subscribe:live", "rooms:leave"]);
  assert.ok(tabs.every(({ status }) => status === "live"));
});

check("a tab that has read too many earlier events still subscribes to other rooms", async (defer) => {
  const limited = await startLimitedNode(defer, 6, 50);
  await limited.api("POST", "/emit/batch", Array(1000).fill({ room: "chat:long", event: "note" }));
  for (let load = 0; load < 3; load++) {
    const { stop } = watch(open(defer, "r", {}, limited), "chat", { id: "long" }, { all: true });
    await until("the tab has read all", () => stop.status === "live", TIMEOUT_MS);
  }
  const tab = open(defer, "r", {}, limited);
  await watch(tab, "chat", { id: "long" }, { all: true }).next("rate_limited");
  await watch(tab, "live", { id: "r" }).next("ready");
  assert.equal(tab.sent.filter((name) => name === "subscribe:chat").length, 1);
});

check("rooms beyond the limit are joined once another tab has closed", async (defer) => {
  const limited = await startLimitedNode(defer, 100, 3);
  const [first, second] = [0, 1].map(() => open(defer, "u", {}, limited));
  await watch(first, "live", { ids: ["u1", "u2"] }).next("ready");
  const [list, row] = [["u3", "u4"], ["u4"]].map((ids) => watch(second, "live", { ids }));
  await list.next("subscription_limit", "ready");
  await row.next("subscription_limit");
  assert.equal(row.stop.status, "retrying");
  first.close();
  await list.next("reset", "ready");
  await row.next("ready");
});

check("refresh applies new claims, and resets only the listeners that gain rooms", async (defer) => {
  let teams = ["v1"];
  const client = open(defer, "v", { getToken: () => hs256({ sub: "v", teams }).token });
  const [all, old, added] = [{}, { id: "v1" }, { id: "v2" }].map((params) => watch(client, "team", params));
  await Promise.all([all.next("ready"), old.next("ready"), added.next("forbidden")]);
  assert.equal(added.stop.status, "refused");
  teams = ["v1", "v2"];
  await client.refresh();
  await Promise.all([all.next("reset", "ready"), added.next("ready")]);
  await emit(["team:v1", "team:v2"], 1);
  for (const listener of [all, old, added]) await listener.next(1);
});

check("a failed load is repeated after a reset", async (defer) => {
  const statuses = [];
  let loads = 0;
  const options = { onSubscribed: async () => assert.ok(loads++), onStatus: (status) => statuses.push(status) };
  await watch(open(defer, "w"), "plain", { id: "w" }, options).next("handler_failed", "reset");
  await waitForEqual(() => statuses, ["loading", "retrying", "loading", "live"]);
});

check("emits made offline follow the subscriptions, in order", async (defer) => {
  const said = [];
  const answer = ({ id, args, sender }) => {
    if (typeof args[0] === "number") said.push([args[0], sender.rooms.includes("plain:x")]);
    return { id };
  };
  const url = await serveJson(defer, (_, body) => [200, { results: JSON.parse(body).events.map(answer) }]);
  const hook = `[[hooks]]\nurl = "${url}"\nsecret = "${SECRET}"\nevents = ["say", "subscribe:plain"]\ninclude_sender = true`;
  const client = open(defer, "x", {}, await startNode(defer, `${CONFIG}\n${hook}`));
  client.subscribe("plain", { id: "x" });
  client.socket.emit("say", 1).on("connect", () => client.socket.emit("say", 2));
  await waitForEqual(() => said, [[1, true], [2, true]]);
});

check("an event to a user is recovered, names its room, and reaches no subscription", async (defer) => {
  const client = open(defer, "af");
  const [notes, chat] = [collect(client.socket, "note"), watch(client, "chat", { id: "af" })];
  await chat.next("ready");
  await emit("user:af", 1);
  await waitForEqual(() => notes.length, 1);
  await takeOffline(node, client.socket);
  await emit("user:af", 2);
  client.socket.connect();
  await waitForEqual(() => notes.map(([data, { $rooms }]) => [data, $rooms]), [[1, ["user:af"]], [2, ["user:af"]]]);
  await chat.next();
});

check("a question to a user has Socket.IO's arguments", async (defer) => {
  const client = open(defer, "y");
  client.socket.on("confirm", (data, reply) => reply(data + 1));
  await waitForEqual(() => client.status, "live");
  const { responses } = await node.api("POST", "/emit", { user: "y", event: "confirm", data: 1, ack: { timeoutMs: 20_000 } });
  assert.deepEqual(responses, [2]);
});

check("a room is left although its acknowledgement was lost", async (defer) => {
  await emit("chat:z", 1);
  const client = open(defer, "z", { reconnection: true, reconnectionDelay: 10 });
  const chat = watch(client, "chat", { id: "z" }, { all: true });
  client.socket.once("note", () => {
    client.socket.io.engine.transport.close();
    chat.stop();
  });
  await waitForEqual(() => client.sent.at(-1), "rooms:leave");
  await waitForRooms(client, []);
});

check("leaving a room does not take it from a request in flight", async (defer) => {
  const client = open(defer, "aa");
  const first = watch(client, "chat", { id: "aa" });
  await first.next("ready");
  const second = watch(client, "chat", { ids: ["aa"] });
  await Promise.resolve();
  first.stop();
  await second.next("ready");
  await emit("chat:aa", 1);
  await second.next(1);
});

check("a late listener does not get a deleted value", async (defer) => {
  const client = open(defer, "ac");
  await emit("price:ac", 1);
  await watch(client, "price", { id: "ac" }).next(1, "ready");
  await node.api("DELETE", "/rooms/price:ac/history");
  await watch(client, "price", { id: "ac" }).next("ready");
});

check("events beyond the stock parser's limits are replayed", async (defer) => {
  const numbers = [...Array(120).keys()];
  await node.api("POST", "/emit", { room: "chat:ad", event: "note", args: numbers });
  await watch(open(defer, "ad"), "chat", { id: "ad" }, { all: true }).next(...numbers, "ready");
});

check("refresh ends the wait after an expired token", async (defer) => {
  let expiresIn = -60;
  const client = open(defer, "ae", { getToken: () => hs256({ sub: "ae" }, { expiresIn }).token });
  await new Promise((resolve) => client.socket.once("connect_error", resolve));
  expiresIn = 3600;
  await client.refresh();
  assert.ok(client.socket.active);
  await waitForEqual(() => client.status, "live");
});

check("an older node is reported, and an upgraded one is then used", async (defer) => {
  const older = new Server(0);
  defer(() => older.close());
  const reply = { ok: true, joined: ["ab"], rejected: [], rooms: ["chat:ab"] };
  older.on("connection", (socket) => socket.on("subscribe:chat", (...args) => args.at(-1)(reply)));
  const client = open(defer, "ab", {}, { url: `http://127.0.0.1:${Object(older.httpServer.address()).port}` });
  const chat = watch(client, "chat", { id: "ab" });
  await chat.next("unsupported");
  client.socket.io.uri = node.url;
  client.socket.disconnect().connect();
  await chat.next("ready");
});

await runChecks();
