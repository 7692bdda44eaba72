// Where `Api` and `Emitter` retry. Proxies in front of one node play several nodes; crashes.test.mjs has real ones.
// needs: cores=1
import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { atExit, startNode } from "../../clients/lib/node.mjs";
import { API_BACKENDS, LANGUAGES } from "./backends.mjs";
import { CLOSED_URL, CONFIG, errorOf, hang, loseResponse, newRoom, note, pass, refuse, startBalancer, startProxy, storedNotes } from "./support.mjs";

const node = await startNode(atExit, CONFIG);
const badGateway = ({ forward }) => forward().then(() => [502, "Bad Gateway"]);
const ACK = { ack: { timeoutMs: 1 } };

/** Starts a faulty and a healthy address. */
async function startPair(defer, ...faults) {
  const proxies = [await startProxy(defer, node, ...faults), await startProxy(defer, node)];
  return { urls: proxies.map(({ url }) => url), counts: () => proxies.map(({ bodies }) => bodies.length) };
}

const senders = [
  ...API_BACKENDS.map((backend) => [`${backend.name} Api`, (url) => backend.api(url).emit]),
  ...LANGUAGES.map((backend) => [`${backend.name} Emitter`, (url) => {
    const emitter = backend.emitter(url);
    return (emit) => emitter.emit(emit).then(() => emitter.flush());
  }]),
];

// The faults of the first address, and the requests at each address for two emits.
const CASES = {
  "stays with a healthy node": [[pass], [2, 0]],
  "moves after draining": [[refuse("draining"), pass], [1, 2]],
  "stays after one unavailable": [[refuse("unavailable"), pass], [3, 0]],
  "stays after one lost response": [[loseResponse, pass], [3, 0]],
  "moves after two lost responses": [[loseResponse], [2, 2]],
  "moves after two lost responses on a used connection": [[pass, loseResponse], [3, 1]],
  "takes a proxy's error for a lost response": [[badGateway], [2, 2]],
};

for (const backend of API_BACKENDS) {
  const test = (name, body) => check(`${backend.name} Api ${name}`, body);

  test("leaves a node that hangs", async (defer) => {
    const { urls, counts } = await startPair(defer, hang);
    assert.equal((await backend.api(urls).emit(note(newRoom(), 1))).kept, true);
    assert.deepEqual(counts(), [2, 1]);
  });

  test("leaves it also if the deadline is too short for a retry", async (defer) => {
    const api = backend.api((await startPair(defer, hang)).urls, { timeout: 4000 });
    await assert.rejects(api.emit(note("a", 1)), { code: "no_response", maybeApplied: true });
    assert.equal((await api.emit(note(newRoom(), 1))).kept, true);
  });

  test("says whether the event may have been stored", async (defer) => {
    const room = newRoom();
    await assert.rejects(backend.api(CLOSED_URL, { timeout: 4000 }).emit(note(room, 0)), { code: "connection_failed", maybeApplied: false });
    const { url } = await startProxy(defer, node, loseResponse, () => [401, { error: { code: "unauthorized", message: "" } }]);
    const error = await errorOf(backend.api(url).emit(note(room, 1)));
    assert.deepEqual([error.code, error.maybeApplied], ["unauthorized", true]);
    await backend.api(node.privateUrl).emit(note(room, 1, { id: error.id }));
    assert.deepEqual(await storedNotes(node, room), [1]);
  });

  test("reports the node's code at the deadline", async (defer) => {
    const { url } = await startProxy(defer, node, refuse("unavailable"), hang);
    await assert.rejects(backend.api(url, { timeout: 4000 }).emit(note("a", 1)), { code: "unavailable", status: 503, maybeApplied: true });
  });

  test("never resends an emit with ack", async (defer) => {
    for (const fault of [loseResponse, badGateway, refuse("unavailable"), refuse("draining")]) {
      const { urls, counts } = await startPair(defer, fault);
      await assert.rejects(backend.api(urls).emit(note("a", 1, ACK)), { maybeApplied: true });
      await assert.rejects(backend.api(urls).emitBatch([note("a", 1), note("a", 2, ACK)]), { maybeApplied: true });
      assert.deepEqual(counts(), [2, 0]);
    }
    assert.deepEqual((await backend.api([CLOSED_URL, node.privateUrl]).emit(note("a", 1, ACK))).responses, []);
  });

  test("resends only the failed emits of a batch", async (defer) => {
    const failSecond = async ({ forward, body }) => {
      const { results } = JSON.parse((await forward([body[0]]))[1]);
      return [202, { results: [...results, refuse("unavailable")()[1]] }];
    };
    const [{ url, bodies }, room] = [await startProxy(defer, node, failSecond, pass), newRoom()];
    const { results } = await backend.api(url).emitBatch([note(room, 1), note(room, 2)]);
    assert.deepEqual(bodies[1], [bodies[0][1]]);
    assert.deepEqual(results.map(({ id }) => id), bodies[0].map(({ id }) => id));
  });

  test("ends a session although the first response is lost", async (defer) => {
    const { url } = await startProxy(defer, node, loseResponse, pass);
    assert.deepEqual(await backend.api(url).deleteSession((await node.session("ann")).sessionID), {});
  });

  test("takes no other server's response for success, and moves on", async (defer) => {
    for (const response of [[200, "<html>"], [200, { ok: true }], [204], [307, "", { location: `${node.privateUrl}/api/v1/emit` }]]) {
      const api = backend.api((await startPair(defer, () => response)).urls);
      await assert.rejects(api.emit(note("a", 1)), { code: "invalid_response", status: response[0] });
      await api.emit(note("a", 1));
    }
    const { url } = await startProxy(defer, node, () => [200, "<html>"]);
    await assert.rejects(backend.api(url).logOutUser("ann"), { code: "invalid_response" });
  });
}

/** Source: the responses of a node without a quorum, in docs/http-api.md. */
const isolated = (body, unreachable = ["b", "c"]) => () => [202, { ...body, unreachable }, { connection: "close" }];
const respond = (body) => () => [202, body];
const notFound = () => [404, { error: { code: "not_found", message: "not found" } }];

/** Starts one address for each fault. `CLOSED_URL` stands for a node that is down. */
async function startAddresses(defer, ...faults) {
  const start = (fault, index) => (fault === CLOSED_URL ? { url: `${fault}/${index}`, bodies: [] } : startProxy(defer, node, ...[fault].flat()));
  const proxies = await Promise.all(faults.map(start));
  return { urls: proxies.map(({ url }) => url), counts: () => proxies.map(({ bodies }) => bodies.length) };
}

const MEMBERS = { users: ["ann"] };
const CONFIRMED_CALLS = {
  join: (api) => api.join("a", MEMBERS),
  leave: (api) => api.leave("a", MEMBERS),
  disconnectUser: (api) => api.disconnectUser("ann"),
  disconnectSocket: (api) => api.disconnectSocket("id"),
  logOutUser: (api) => api.logOutUser("ann"),
  logOutDevice: (api) => api.logOutDevice("ann", "phone"),
  deleteSession: (api) => api.deleteSession("id"),
};

for (const backend of API_BACKENDS) {
  const test = (name, body) => check(`${backend.name} Api after an isolated node ${name}`, body);
  const [alone, confirm] = [isolated({ sockets: 0 }), respond({ sockets: 0 })];
  const unconfirmed = (...unreachable) => ({ code: "unconfirmed", maybeApplied: true, unreachable });

  test("stays with the node that confirms", async (defer) => {
    for (const call of Object.values(CONFIRMED_CALLS)) {
      const { urls, counts } = await startAddresses(defer, alone, CLOSED_URL, refuse("unavailable"), alone, confirm);
      const api = backend.api(urls);
      for (let round = 0; round < 2; round++) await call(api);
      assert.deepEqual(counts(), [1, 0, 1, 1, 2]);
    }
  });

  test("tries each address, also in concurrent calls", async (defer) => {
    const api = backend.api((await startAddresses(defer, alone, alone, confirm, alone, alone)).urls);
    await Promise.all(Object.values(CONFIRMED_CALLS).map((call) => call(api)));
  });

  test("makes four attempts at one address", async (defer) => {
    const { urls, counts } = await startAddresses(defer, [alone, alone, alone, confirm, alone]);
    await backend.api(urls).join("a", MEMBERS);
    await assert.rejects(backend.api(urls).join("a", MEMBERS), unconfirmed("b", "c"));
    assert.deepEqual(counts(), [8]);
  });

  test("ends at a response that lacks only one node", async (defer) => {
    const { urls, counts } = await startAddresses(defer, alone, isolated({ sockets: 0 }, ["a"]), confirm);
    const api = backend.api(urls);
    for (let round = 0; round < 2; round++) await assert.rejects(api.join("a", MEMBERS), unconfirmed("a"));
    assert.deepEqual(counts(), [1, 2, 0]);
  });

  test("throws unconfirmed at a last survivor, and stays there", async (defer) => {
    const { urls, counts } = await startAddresses(defer, alone, CLOSED_URL, CLOSED_URL);
    const api = backend.api(urls, { timeout: 120_000 });
    for (const call of Object.values(CONFIRMED_CALLS)) await assert.rejects(call(api), unconfirmed("b", "c"));
    assert.deepEqual(counts(), [14, 0, 0]);
  });

  test("takes no later error for the result", async (defer) => {
    const { urls } = await startAddresses(defer, [isolated({}), notFound], loseResponse, notFound);
    await assert.rejects(backend.api(urls).deleteSession("id"), unconfirmed("b", "c"));
  });

  test("keeps the deadline, and moves on in later calls", async (defer) => {
    const { urls, counts } = await startAddresses(defer, alone, hang, confirm);
    const api = backend.api(urls, { timeout: 4000 });
    await assert.rejects(api.join("a", MEMBERS), unconfirmed("b", "c"));
    await api.join("a", MEMBERS);
    assert.deepEqual(counts(), [2, 1, 1]);
  });

  test("returns the largest count of sockets", async (defer) => {
    for (const [first, second] of [[2, 1], [1, 2]]) {
      const { urls } = await startAddresses(defer, isolated({ sockets: first }), respond({ sockets: second }));
      assert.deepEqual(await backend.api(urls).leave("a", MEMBERS), { sockets: 2 });
    }
  });

  test("takes not_found for the confirmation of a disconnect", async (defer) => {
    const disconnect = async (sockets) => backend.api((await startAddresses(defer, isolated({ sockets }), notFound)).urls).disconnectSocket("id");
    assert.deepEqual(await disconnect(1), { sockets: 1 });
    await assert.rejects(disconnect(0), { code: "not_found", maybeApplied: true });
  });

  test("returns the most complete presence", async (defer) => {
    const read = async (...faults) => backend.api((await startAddresses(defer, ...faults)).urls).presence("a");
    const partial = (count, unreachable) => isolated({ users: [], count }, unreachable);
    assert.deepEqual(await read(partial(5), respond({ users: [], count: 1 })), { users: [], count: 1 });
    const best = await read(partial(5, ["b", "c", "d"]), partial(2), partial(1), CLOSED_URL);
    assert.deepEqual(best, { users: [], count: 2, unreachable: ["b", "c"] });
  });

  test("reads the history at another node", async (defer) => {
    const read = async (other) => backend.api((await startAddresses(defer, isolated({ events: [] }), other)).urls).history("a");
    assert.deepEqual([await read(respond({ events: [1] })), await read(CLOSED_URL)], [{ events: [1] }, { events: [], unreachable: ["b", "c"] }]);
  });

  const session = { userId: "ann", sessionID: "id" };
  const unshared = { ...session, unreachable: ["b", "c"] };

  test("creates a session at a node with a quorum, and only once at each address", async (defer) => {
    const create = async (other) => {
      const { urls, counts } = await startAddresses(defer, isolated(session), CLOSED_URL, other);
      return [await backend.api(urls).createSession({ userId: "ann" }), counts()];
    };
    assert.deepEqual([await create(respond(session)), await create(CLOSED_URL)], [[session, [1, 0, 1]], [unshared, [1, 0, 0]]]);
  });

  test("repeats the replacement of a session", async (defer) => {
    const replace = async (other) => backend.api((await startAddresses(defer, isolated(session), other)).urls).createSession(session);
    assert.deepEqual([await replace(respond(session)), await replace(CLOSED_URL)], [session, unshared]);
  });

  test("returns no session that another node knows to have ended", async (defer) => {
    const read = async (other) => backend.api((await startAddresses(defer, isolated(session), other)).urls).getSession("id");
    await assert.rejects(read(notFound), { code: "not_found", maybeApplied: false });
    assert.deepEqual([await read(respond(session)), await read(CLOSED_URL)], [session, unshared]);
  });

  test("keeps creating sessions at a last survivor whose peers are silent", async (defer) => {
    const { urls, counts } = await startAddresses(defer, isolated(session), hang, hang);
    const api = backend.api(urls, { timeout: 4000 });
    for (let round = 0; round < 5; round++) assert.deepEqual(await api.createSession({ userId: "ann" }), unshared);
    assert.deepEqual([await api.getSession("id"), counts()], [unshared, [7, 1, 1]]);
  });
}

/** Source: `CUT_OFF_HEADER` in daemon/src/http/private/response.rs. cut-off.test.mjs has real nodes. */
const cutOff = async ({ forward }) => [...(await forward()), { "tidings-cut-off": "true" }];

for (const [sender, create] of senders) {
  check(`${sender} leaves a cut-off node for the first that is not`, async (defer) => {
    const used = new Set();
    const track = (name, fault) => (exchange) => {
      const isProbe = exchange.body.length === 0;
      if (!isProbe) used.add(name);
      return fault(exchange);
    };
    const faults = [cutOff, CLOSED_URL, track("cut off", cutOff), track("draining", refuse("draining")), track("healthy", pass)];
    const [emit, room] = [create((await startAddresses(defer, ...faults)).urls), newRoom()];
    // On a busy machine, a probe can time out.
    await until("an emit reaches another node", () => emit(note(room, 1)).then(() => used.size > 0), 60_000);
    assert.deepEqual([...used], ["healthy"]);
  });

  check(`${sender} stays at a last survivor, and probes a silent node only once`, async (defer) => {
    const { urls, counts } = await startAddresses(defer, cutOff, hang, CLOSED_URL);
    const [emit, room] = [create(urls), newRoom()];
    for (const data of [1, 2, 3]) await emit(note(room, data));
    await until("the probe has arrived", () => counts()[1] > 0);
    assert.deepEqual([counts(), await storedNotes(node, room)], [[3, 1, 0], [1, 2, 3]]);
  });
}

const POOL_SIZE = 16;
const times = (count, call) => Promise.all(Array.from({ length: count }, call));

async function fillPool(api) {
  await times(POOL_SIZE, () => api.presence("a"));
  // `fetch` frees a connection one turn of the event loop after its response: undici, lib/dispatcher/client-h1.js.
  await setImmediate();
}
const failEach = ({ body }) => [202, { results: body.map(() => refuse("unavailable")()[1]) }];

for (const backend of API_BACKENDS) {
  const cases = {
    "an emit": [refuse("unavailable"), (api) => api.emit(note("a", 1))],
    "a batch": [failEach, (api) => api.emitBatch([note("a", 1)])],
    "a join": [isolated({ sockets: 0 }), (api) => api.join("a", MEMBERS)],
  };
  for (const [name, [fault, call]] of Object.entries(cases)) {
    check(`${backend.name} Api retries ${name} on a new connection to a balancer`, async (defer) => {
      for (const callCount of [1, POOL_SIZE / 2]) {
        const balancer = await startBalancer(defer, node, POOL_SIZE, fault);
        const api = backend.api(balancer.url);
        await fillPool(api);
        await times(callCount, () => call(api));
        assert.ok(balancer.faultCount >= 1 && balancer.faultCount <= callCount, `${balancer.faultCount} faults in ${callCount} calls`);
      }
    });
  }
}

for (const backend of API_BACKENDS) {
  check(`${backend.name} Api closes all its connections to a balancer after one fault`, async (defer) => {
    const balancer = await startBalancer(defer, node, POOL_SIZE, refuse("unavailable"));
    const api = backend.api(balancer.url);
    await fillPool(api);
    await api.emit(note("a", 1));
    await times(POOL_SIZE, () => api.emit(note("a", 2)));
    assert.equal(balancer.faultCount, 1);
  });
}

for (const backend of LANGUAGES) {
  check(`${backend.name} Emitter retries on a new connection to a balancer`, async (defer) => {
    for (const fault of [refuse("unavailable"), failEach]) {
      const [sockets, room] = [new Set(), newRoom()];
      const respondAndClose = (exchange) => [...fault(exchange).slice(0, 2), { connection: "close" }];
      const record = (handle) => (exchange) => sockets.add(exchange.request.socket) && handle(exchange);
      const emitter = backend.emitter((await startProxy(defer, node, record(respondAndClose), record(pass))).url);
      await emitter.emit(note(room, 1));
      await emitter.flush();
      assert.deepEqual([sockets.size, await storedNotes(node, room)], [2, [1]]);
    }
  });
}

for (const [sender, create] of senders) {
  const emitTwice = async (url) => {
    const [emit, room] = [create(url), newRoom()];
    for (const data of [1, 2]) await emit(note(room, data));
    assert.deepEqual(await storedNotes(node, room), [1, 2]);
  };
  for (const [name, [faults, expected]] of Object.entries(CASES)) {
    check(`${sender} ${name}`, async (defer) => {
      const { urls, counts } = await startPair(defer, ...faults);
      await emitTwice(urls);
      assert.deepEqual(counts(), expected);
    });
  }
  check(`${sender} marks a request to be skipped, and closes it before the retry`, async (defer) => {
    let abandoned;
    const keep = ({ request }) => (abandoned = request) && hang();
    const retry = async ({ forward }) => {
      await until("the first connection is closed", () => abandoned.socket.destroyed);
      return forward();
    };
    await create((await startProxy(defer, node, keep, retry)).url)(note(newRoom(), 1));
    assert.deepEqual([abandoned.headers["tidings-cancel-on-close"], abandoned.socket.destroyed], ["true", true]);
  });
  check(`${sender} moves after a failed connect`, () => emitTwice(`${CLOSED_URL}, ${node.privateUrl},`));
  check(`${sender} moves after lasting unavailable`, async (defer) => emitTwice((await startPair(defer, refuse("unavailable"))).urls));
}

await runChecks();
