// `load` of @tidings/client, and `offset` of the backend libraries. The state is a count, so a gap or a repeat shows.
import assert from "node:assert/strict";
import { check, latencyLimit, runChecks, until } from "../../clients/lib/check.mjs";
import { atExit, startNode } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";
import { API_BACKENDS } from "../backend-libraries/backends.mjs";
import { CLOSED_URL, errorOf, hang, startProxy } from "../backend-libraries/support.mjs";
import { apiOf, openClient, TIMEOUT_MS } from "../streams/support.mjs";

const node = await startNode(atExit, `channels.count = { rooms = ["count:{id}"], open = true, class = "recoverable", history = true, max_entries = 3 }
${JWT_CONFIG}`);
const api = apiOf(node);

/** A backend's counter, which stores the offset of its last change, and a page that follows it. */
async function createCounter(id) {
  const counter = { saved: { state: 0, offset: await api.offset(`count:${id}`) }, loads: 0, errors: [], statuses: [] };
  counter.add = async (times = 1) => {
    for (let done = 0; done < times; done++) counter.saved = { state: counter.saved.state + 1, offset: (await node.emit(`count:${id}`)).offset };
  };
  /** Each of `loads` handles one call, and the last one all the rest. */
  counter.follow = (client, loads, options) => client.subscribe("count", { id }, {
    load: (context) => loads[Math.min(counter.loads++, loads.length - 1)](context),
    onState: (state) => (counter.shown = state),
    onEvent: () => counter.shown++,
    onError: ({ code }) => counter.errors.push(code),
    onStatus: (status) => counter.statuses.push(status),
    ...options,
  });
  /** One change precedes the read, and one follows it. */
  counter.loadAmidChanges = async () => {
    await counter.add();
    const { saved } = counter;
    await counter.add();
    return saved;
  };
  counter.settles = async (subscription, loads) => {
    await until(() => `it is live after ${loads} loads: ${JSON.stringify(counter)}`, () => counter.loads === loads && subscription.status === "live", TIMEOUT_MS);
    await counter.add();
    await until(() => `${counter.shown} is ${counter.saved.state}`, () => counter.shown === counter.saved.state, TIMEOUT_MS);
    assert.equal(counter.loads, loads);
  };
  return counter;
}

check("the events after each load apply once: at first, and after a gap", async (defer) => {
  const [counter, client] = [await createCounter("gap"), openClient(defer, node, "gap")];
  const subscription = counter.follow(client, [counter.loadAmidChanges]);
  await counter.settles(subscription, 1);
  assert.deepEqual(counter.statuses, ["loading", "subscribing", "loading", "live"]);
  for (const [missed, loads] of [[1, 1], [10, 2]]) {
    client.socket.disconnect();
    await counter.add(missed);
    if (missed > 3) await api.deleteHistory("count:gap");
    client.socket.connect();
    await until("it has caught up", () => counter.shown === counter.saved.state, TIMEOUT_MS);
    await counter.settles(subscription, loads);
  }
  assert.deepEqual(counter.errors, []);
});

check("a load is repeated after an exception, a missing offset and an outdated one", async (defer) => {
  const counter = await createCounter("retried");
  const outdated = counter.saved;
  await counter.add();
  await api.deleteHistory("count:retried");
  const withoutOffset = async () => ({ ...(await counter.loadAmidChanges()), offset: null });
  const loads = [() => assert.fail(), withoutOffset, () => outdated, counter.loadAmidChanges];
  await counter.settles(counter.follow(openClient(defer, node, "retried"), loads), 4);
  assert.deepEqual(counter.errors, ["handler_failed", "outdated_state", "outdated_state"]);
});

check("a load that returns no state is reported, and shows nothing", async (defer) => {
  const [counter, shown] = [await createCounter("shapeless"), []];
  const loads = [() => ({ offset: counter.saved.offset, count: 0 }), counter.loadAmidChanges];
  const onState = (state) => shown.push((counter.shown = state));
  await counter.settles(counter.follow(openClient(defer, node, "shapeless"), loads, { onState }), 2);
  assert.deepEqual([counter.errors, shown], [["handler_failed"], [1]]);
});

check("a state whose handler rejects is loaded again", async (defer) => {
  const counter = await createCounter("rejecting");
  const onState = async (state) => (counter.loads === 1 ? assert.fail() : (counter.shown = state));
  await counter.settles(counter.follow(openClient(defer, node, "rejecting"), [counter.loadAmidChanges], { onState }), 2);
  assert.deepEqual(counter.errors, ["handler_failed"]);
});

check("the next user does not get a state that was loading at a logout", async (defer) => {
  let sub = "first-user";
  const [counter, gate, calls] = [await createCounter("logout"), Promise.withResolvers(), []];
  const client = openClient(defer, node, sub, { getToken: () => hs256({ sub }).token });
  const slowLoad = () => gate.promise.then(() => ({ ...counter.saved, state: "private" }));
  const onState = (state) => calls.push((counter.shown = state));
  const subscription = counter.follow(client, [slowLoad, counter.loadAmidChanges], { onState, onReset: () => calls.push("reset") });
  await until("it is live", () => client.status === "live", TIMEOUT_MS);
  await api.logOutUser(sub);
  await until("it is logged out", () => client.status === "logged out", TIMEOUT_MS);
  assert.deepEqual(calls, ["reset"]);
  sub = "second-user";
  gate.resolve();
  await client.refresh();
  await counter.settles(subscription, 2);
  assert.deepEqual(calls.filter((it) => it !== "reset"), [1]);
});

check("a page loads without a node, and again only once it has one", async (defer) => {
  const [counter, client] = [await createCounter("offline"), openClient(defer, node, "offline", { autoConnect: false })];
  const subscription = counter.follow(client, [() => ({ state: 0, offset: null }), counter.loadAmidChanges]);
  await until("it shows the state", () => counter.shown === 0, TIMEOUT_MS);
  await counter.add();
  assert.equal(counter.loads, 1);
  client.socket.connect();
  await counter.settles(subscription, 2);
  assert.deepEqual(counter.errors, []);
});

for (const [index, after] of ["valid", null, undefined, "", "None"].entries()) {
  check(`a page that was rendered with the offset ${JSON.stringify(after)} misses nothing`, async (defer) => {
    const [id, calls] = [`rendered${index}`, []];
    const [counter, client] = [await createCounter(id), openClient(defer, node, id)];
    const options = { after: after === "valid" ? counter.saved.offset : after };
    counter.shown = 0;
    await counter.add();
    client.subscribe("count", { id }, { ...options, onReset: () => calls.push("reset"), onSubscribed: () => calls.push("start") });
    await counter.settles(counter.follow(client, [counter.loadAmidChanges], options), after === "valid" ? 0 : 1);
    assert.deepEqual([calls, counter.errors], [after === "valid" ? ["start"] : ["reset", "start"], []]);
  });
}

check("an unsubscribe and a close abort a load, and drop its result", async (defer) => {
  const [counter, client] = [await createCounter("aborted"), openClient(defer, node, "aborted")];
  const aborts = [];
  const load = ({ signal }) => aborts[aborts.push(new Promise((resolve) => (signal.onabort = () => resolve(counter.saved)))) - 1];
  const subscriptions = [counter.follow(client, [load]), counter.follow(client, [load])];
  await until("both load", () => counter.loads === 2, TIMEOUT_MS);
  subscriptions[0]();
  await aborts[0];
  assert.throws(() => client.subscribe("count", {}, { load }), /onState/);
  client.close();
  await aborts[1];
  await new Promise(setImmediate);
  assert.deepEqual([counter.shown, ...subscriptions.map((it) => it.status)], [undefined, "closed", "closed"]);
});

check("a logout resets the state, and the next login loads it", async (defer) => {
  let [sub, resets] = ["first", 0];
  const [counter, client] = [await createCounter("login"), openClient(defer, node, sub, { getToken: () => hs256({ sub }).token })];
  const subscription = counter.follow(client, [counter.loadAmidChanges], { onReset: () => resets++ });
  await counter.settles(subscription, 1);
  await api.logOutUser(sub);
  await until("it is reset", () => resets > 0, TIMEOUT_MS);
  assert.equal(counter.loads, 1);
  sub = "second";
  await client.refresh();
  await counter.settles(subscription, 2);
});

for (const backend of API_BACKENDS) {
  check(`${backend.name}: offset gives null for a node that is down or silent, and throws for a wrong key`, async (defer) => {
    const room = `count:${backend.name}`;
    await node.emit(room);
    const after = await until("the node tells the offset", () => backend.api(node.privateUrl).offset(room), TIMEOUT_MS);
    const later = await node.emit(room);
    assert.deepEqual((await api.history(room, { after })).events.map((it) => it.offset), [later.offset]);
    for (const url of [CLOSED_URL, (await startProxy(defer, node, hang)).url]) {
      const startedAt = performance.now();
      // A call that took this timeout would outlast the check.
      assert.equal(await backend.api(url, { timeout: 120_000 }).offset(room), null);
      assert.ok(performance.now() - startedAt < latencyLimit(1500));
    }
    const refuse = () => [401, { error: { code: "unauthorized", message: "" } }];
    assert.equal((await errorOf(backend.api((await startProxy(defer, node, refuse)).url).offset(room))).code, "unauthorized");
  });
}

await runChecks();
