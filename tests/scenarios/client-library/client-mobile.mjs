// Checks of @tidings/client with cut connections, slow tokens and sleeps. client.test.mjs runs them.
import assert from "node:assert/strict";
import { mock } from "node:test";
import { WebSocket, WebSocketServer } from "ws";
import { check, collect, once, until } from "../../clients/lib/check.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { atExit, startNode } from "../../clients/lib/node.mjs";
import { pollingRequest } from "../../clients/lib/raw-websocket.mjs";
import { folder } from "../../clients/link/installed.mjs";
import { hs256, JWT_CONFIG, SECRET } from "../../clients/lib/tokens.mjs";

const { connect } = await import(`${folder}/node_modules/@tidings/client/dist/index.js`);

const TIMEOUT_MS = 30_000;
const withRooms = ({ id, sender }) => ({ id, ack: [sender.rooms.filter((room) => /^(chat|user):/.test(room)).sort()] });
const hookUrl = await serveJson(atExit, (_, body) => [200, { results: JSON.parse(body).events.map(withRooms) }]);
const node = await startNode(atExit, `${JWT_CONFIG}
[channels]
chat = { rooms = ["chat:{id}"], open = true, class = "recoverable", history = true }
[[hooks]]\nurl = "${hookUrl}"\nsecret = "${SECRET}"\nevents = ["say"]\ninclude_sender = true`);

const waitFor = (probe) => until(String(probe), probe, TIMEOUT_MS);

async function emit(id, ...values) {
  for (const data of values) await node.api("POST", "/emit", { room: `chat:${id}`, event: "note", data });
}

/** Opens a client in a window of its own. `replayed` lists the earlier events on the wire. */
function openPage(defer, user, options, url = node.url) {
  const page = { user, errors: [], replayed: [], calls: [], document: new EventTarget(), window: new EventTarget() };
  Object.assign(globalThis, { document: page.document, addEventListener: page.window.addEventListener.bind(page.window) });
  const getToken = () => page.user && hs256({ sub: page.user }).token;
  const client = connect(url, { transports: ["websocket"], reconnectionDelay: 10, getToken, onError: ({ code }) => page.errors.push(code), ...options });
  delete globalThis.document;
  delete globalThis.addEventListener;
  defer(client.close);
  const socket = client.socket.on("note", (value, { $request }) => $request && page.replayed.push(value));
  return Object.assign(page, {
    client,
    socket,
    say: () => socket.emitWithAck("say"),
    subscribe: (ids, history) => client.subscribe("chat", { ids }, {
      ...history,
      onEvent: (_, value) => page.calls.push(value),
      onReset: () => page.calls.push("reset"),
      onSubscribed: ({ complete }) => page.calls.push(complete ? "ready" : "incomplete"),
    }),
    async expectCalls(...calls) {
      await waitFor(() => page.calls.length >= calls.length && client.status === "live");
      assert.deepEqual(page.calls, calls);
    },
  });
}

/** Loses all that follows the next `count` notes, and leaves the socket disconnected. */
async function cutAfter({ socket }, count, { recovers = true } = {}) {
  socket.io.reconnection(false);
  const deliver = socket.io.decoder.add.bind(socket.io.decoder);
  socket.io.decoder.add = (packet) => {
    if (count === 0) return;
    deliver(packet);
    if (packet.includes('"note"')) count--;
  };
  socket.connect();
  await waitFor(() => count === 0);
  await new Promise(setImmediate);
  if (recovers) socket.io.engine._onClose("transport close");
  else socket.disconnect()._pid = undefined;
  socket.io.decoder.add = deliver;
}

/** Runs `action`, and returns the callbacks of the timers of `delayMs` that it has set. */
function takeTimers(delayMs, action) {
  const spy = mock.method(globalThis, "setTimeout").mock;
  action();
  const calls = spy.calls.filter((call) => call.arguments[1] === delayMs);
  spy.restore();
  for (const { result } of calls) clearTimeout(result);
  return calls.map((call) => call.arguments[0]);
}

/** Runs `action`, and the microtasks queued so far, while `clock` is ten minutes ahead. */
function later(clock, action) {
  const [original, now] = [clock.now, clock.now() + 600_000];
  clock.now = () => now;
  action();
  queueMicrotask(() => (clock.now = original));
}

for (const recovers of [true, false]) {
  check(`a catch-up continues where it was cut, ${recovers ? "with" : "without"} a recovery`, async (defer) => {
    const page = openPage(defer, `a-${recovers}`, { autoConnect: false });
    const ids = [`${page.user}1`, `${page.user}2`];
    await emit(ids[0], 0, 1, 2, 3);
    await emit(ids[1], 0, 4, 5, 6);
    page.subscribe(ids, { last: 3 });
    for (let cut = 0; cut < 3; cut++) await cutAfter(page, 2, { recovers });
    page.socket.connect();
    await page.expectCalls(1, 2, 3, 4, 5, 6, "ready");

    page.socket.disconnect()._pid = undefined;
    await emit(ids[0], 7, 8, 9);
    await cutAfter(page, 2, { recovers });
    page.socket.connect();
    await page.expectCalls(1, 2, 3, 4, 5, 6, "ready", 7, 8, 9);
    assert.deepEqual(page.replayed, [1, 2, 3, 4, 5, 6, 7, 8, 9]);
  });
}

check("a continued catch-up has no hole, and stays incomplete", async (defer) => {
  await emit("b", 1, 2);
  const page = openPage(defer, "b");
  page.subscribe(["b"], { all: true });
  await cutAfter(page, 1, { recovers: false });
  await node.api("DELETE", "/rooms/chat:b/history");
  await emit("b", 3, 4);
  await cutAfter(page, 1);
  page.socket.connect();
  await page.expectCalls(3, 4, "incomplete");
  assert.deepEqual(page.replayed, [1, 3, 4]);
});

check("the events after a gap are downloaded once", async (defer) => {
  const page = openPage(defer, "gap");
  page.subscribe(["gap"], { last: 1 });
  await page.expectCalls("ready");
  page.socket.disconnect()._pid = undefined;
  await emit("gap", 1);
  await node.api("DELETE", "/rooms/chat:gap/history");
  await emit("gap", 2, 3);
  page.socket.connect();
  await page.expectCalls("ready", "reset", 3, "ready");
  assert.deepEqual(page.replayed, [3]);
});

for (const [id, cause, change] of [
  ["c", "for another user", (page) => (page.user = "other")],
  ["d", "if the node does not continue it", (page) => page.socket.onAnyOutgoing((...args) => delete args[2].received)],
]) {
  check(`a catch-up starts over ${cause}`, async (defer) => {
    await emit(id, 1, 2);
    const page = openPage(defer, id);
    page.subscribe([id], { all: true });
    await cutAfter(page, 1);
    change(page);
    page.socket.connect();
    await page.expectCalls(1, 2, "ready");
    assert.deepEqual(page.replayed, [1, 1, 2]);
  });
}

check("offline emits follow all joins, and precede all earlier events", async (defer) => {
  for (const id of ["e1", "e2"]) await emit(id, 1);
  const page = openPage(defer, "e");
  for (const id of ["e1", "e2"]) page.subscribe([id], { all: true });
  page.socket.onAnyOutgoing((name) => name === "say" && page.replayed.push(name));
  assert.deepEqual(await page.say(), ["chat:e1", "chat:e2", "user:e"]);
  await page.expectCalls(1, "ready", 1, "ready");
  assert.deepEqual(page.replayed, ["say", 1, 1]);
});

check("the connection waits for the token, and not for one that a refresh has replaced", async (defer) => {
  const requests = [];
  const page = openPage(defer, "f", { getToken: () => new Promise((resolve) => requests.push(resolve)) });
  await waitFor(() => requests.length === 1);
  await page.client.refresh();
  const said = page.say();
  requests[0](hs256({ sub: "previous" }).token);
  await new Promise(setImmediate);
  assert.equal(page.socket.io.engine, undefined);
  requests[1](hs256({ sub: "f" }).token);
  assert.deepEqual([await said, requests.length], [["user:f"], 2]);
});

check("a token that is replaced during the handshake is not presented", async (defer) => {
  const page = openPage(defer, "previous", { autoConnect: false });
  page.socket.io.once("open", () => Object.assign(page, { user: "g" }).client.refresh());
  await once(page.socket.connect(), "connect", TIMEOUT_MS);
  assert.deepEqual(await page.say(), ["user:g"]);
});

check("refresh logs in after getToken gave null", async (defer) => {
  const page = openPage(defer, null);
  page.subscribe(["h"]);
  await waitFor(() => page.client.status === "logged out");
  page.user = "h";
  await page.client.refresh();
  await page.expectCalls("ready");
  assert.deepEqual(page.errors, ["missing_credentials"]);
});

for (const transport of ["websocket", "polling"]) {
  check(`a refused handshake over ${transport} is reported once for each cause`, async (defer) => {
    const statuses = [429, 429, 403];
    const url = await serveJson(defer, () => [statuses.shift() ?? 502, {}]);
    const { errors } = openPage(defer, "i", { transports: [transport] }, new URL(url).origin);
    await waitFor(() => errors.length >= 3);
    assert.deepEqual(errors, ["rate_limited", "forbidden", "connection_failed"]);
  });

  check(`a handshake over ${transport} is retried without a timeout after the page goes offline`, async (defer) => {
    const url = await serveJson(defer, () => {
      page.socket.io.uri = node.url;
      page.window.dispatchEvent(new Event("offline"));
      return new Promise(() => {});
    });
    const page = openPage(defer, `offline-${transport}`, { transports: [transport], timeout: false }, new URL(url).origin);
    await page.expectCalls();
    assert.deepEqual(page.errors, ["connection_failed"]);
  });
}

check("a WebSocket that closes before the handshake is retried without a timeout", async (defer) => {
  const proxy = new WebSocketServer({ host: "127.0.0.1", port: 0 });
  defer(() => proxy.close());
  await once(proxy, "listening");
  const page = openPage(defer, "early", { timeout: false }, `http://127.0.0.1:${proxy.address().port}`);
  const [connection] = await once(proxy, "connection", TIMEOUT_MS);
  page.socket.io.uri = node.url;
  connection.close();
  await page.expectCalls();

  const failedAttempts = collect(page.socket, "connect_error");
  page.socket.io.engine._onClose("transport close");
  await once(page.socket, "connect", TIMEOUT_MS);
  assert.deepEqual([page.errors, failedAttempts], [["connection_failed"], []]);
});

check("a continued catch-up starts over if it has outgrown its range", async (defer) => {
  await emit("outgrown", 1, 2);
  const page = openPage(defer, "outgrown");
  page.subscribe(["outgrown"], { last: 2 });
  await cutAfter(page, 1, { recovers: false });
  await emit("outgrown", 3, 4, 5);
  page.socket.connect();
  await page.expectCalls(4, 5, "ready");
});

check("another namespace does not cancel the retry of an expired token", async (defer) => {
  const tokens = [hs256({ sub: "retry", exp: 1000 }).token];
  const page = openPage(defer, "retry", { getToken: () => tokens.pop() ?? hs256({ sub: "retry" }).token });
  const other = page.socket.io.socket("/other", { auth: () => {} });
  await once(page.socket, "connect_error", TIMEOUT_MS);
  other.disconnect();
  await page.expectCalls();
});

check("a brief tab switch leaves time for a packet in transit", async (defer) => {
  const page = openPage(defer, "switch");
  const setHidden = (hidden) => Object.assign(page.document, { hidden }).dispatchEvent(new Event("visibilitychange"));
  await page.expectCalls();
  setHidden(true);
  assert.equal(takeTimers(20_000, () => setHidden(false)).length, 1);
});

check("nothing is sent into an expired connection", async (defer) => {
  const page = openPage(defer, "j");
  await page.expectCalls();
  const written = collect(page.socket.io.engine, "packetCreate");
  let said;
  page.subscribe(["j"]);
  later(Date, () => (said = page.say()));
  assert.deepEqual([await said, written], [["chat:j", "user:j"], []]);
});

for (const [target, name] of [["document", "visibilitychange"], ["document", "resume"], ["window", "online"], ["window", "pageshow"]]) {
  check(`${name} ends an expired or silent connection, and keeps a working one`, async (defer) => {
    const page = openPage(defer, name);
    const wake = () => page[target].dispatchEvent(new Event(name));
    const drops = collect(page.socket, "disconnect");
    await page.expectCalls();
    const [expireEarly] = takeTimers(8000, wake);
    const answered = page.say();
    page.socket.io.engine.once("data", expireEarly);
    await answered;
    assert.equal(drops.length, 0);

    later(Date, wake);
    await once(page.socket, "connect", TIMEOUT_MS);

    page.socket.io.engine.transport.send = () => {};
    const [expire] = takeTimers(8000, wake);
    const said = page.say();
    later(performance, expire);
    assert.deepEqual([await said, drops.length], [[`user:${name}`], 2]);
  });
}

check("an upgrade times out only after the download of a poll response", async (defer) => {
  const own = await startNode(defer, 'auth.mode = "none"\nengine.upgrade_timeout = "2s"\nengine.ping_interval = "5m"');
  const broadcast = (data) => own.api("POST", "/emit", { broadcast: true, event: "note", data });
  // For the node, a download lasts until the next poll.
  async function probeDuringDownload(bytes) {
    const { sid } = JSON.parse(String((await pollingRequest(own.url)).body).slice(1));
    const poll = () => pollingRequest(own.url, sid);
    await pollingRequest(own.url, sid, { body: "40" });
    await poll();
    await broadcast("x".repeat(bytes));
    await poll();
    const probe = new WebSocket(`${own.url}/socket.io/?EIO=4&transport=websocket&sid=${sid}`);
    defer(() => probe.terminate());
    await once(probe.on("open", () => probe.send("2probe")), "message", TIMEOUT_MS);
    return { probe, poll };
  }
  const [slow, finished] = [await probeDuringDownload(5000), await probeDuringDownload(2000)];
  const brief = await probeDuringDownload(1);
  await once(brief.probe, "close", TIMEOUT_MS);
  assert.equal(finished.probe.readyState, WebSocket.OPEN);
  await Promise.all([once(finished.probe, "close", TIMEOUT_MS), finished.poll()]);
  assert.equal(slow.probe.readyState, WebSocket.OPEN);
  const messages = collect(slow.probe, "message");
  slow.probe.send("5");
  await broadcast("upgraded");
  await waitFor(() => String(messages).includes("upgraded"));
});
