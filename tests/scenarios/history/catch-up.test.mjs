// Subscriptions that ask for a room's earlier events, and the HTTP route for them.
// needs: nodes=3
import assert from "node:assert/strict";
import net from "node:net";
import { check, collect, once, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, createClient, reconnect, roomsOf, takeOffline } from "../../clients/lib/clients.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { Node, startCluster, startNode } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";

// Rooms whose names end alike share a slot, and so a position in the offset.
const channel = (name, more = "history = true") => `[channels.${name}]\nrooms = ["${name}:{id}"]\nopen = true\nclass = "recoverable"\n${more}\n`;
const CONFIG = [
  JWT_CONFIG,
  docExample("WEBSOCKET_API.md", "history-settings"),
  channel("job"),
  channel("feed", ""),
  channel("short", "history = true\nmax_entries = 10"),
  channel("team", 'history = true\nparams.id.claim = "teams"'),
].join("");

const range = (from, to) => Array.from({ length: to - from }, (_, index) => from + index);

async function fill(node, room, values, event = "note") {
  const response = await node.api("POST", "/emit/batch", values.map((data) => ({ room, event, data })));
  assert.doesNotMatch(JSON.stringify(response), /"error"|"kept":false/);
}

async function connect(node, user = "ann", auth = {}, options = {}) {
  const socket = await connectClient(node, { ...hs256({ sub: user }), ...auth }, options);
  socket.calls = collect(socket, "note");
  socket.join = (room, history) => socket.emitWithAck(`subscribe:${room.split(":")[0]}`, { id: room.split(":")[1] }, history);
  return socket;
}

/** Subscribes with a new socket. Returns the events before the acknowledgement, and `complete` or the error's code. */
async function catchUp(node, room, history) {
  const socket = await connect(node);
  const { complete, error } = await socket.join(room, history);
  socket.close();
  return [socket.notes, complete ?? error?.code];
}

check("last, after and all select the earlier events", async (defer) => {
  const node = await startNode(defer, CONFIG);
  assert.deepEqual(await catchUp(node, "chat:tea", { all: true }), [[], true]);
  await fill(node, "chat:tea", range(0, 20));
  await fill(node, "feed:tea", range(0, 500));
  for (const [history, expected] of [[{ last: 5 }, range(15, 20)], [{ last: 50 }, range(0, 20)], [{ last: 0 }, []]]) {
    assert.deepEqual(await catchUp(node, "chat:tea", history), [expected, true]);
  }
  assert.deepEqual(await catchUp(node, "chat:tea", { after: null, other: 1 }), [[], undefined]);

  const socket = await connect(node);
  assert.deepEqual(await socket.join("chat:tea", { all: true }), { ok: true, joined: ["tea"], rejected: [], complete: true });
  await fill(node, "chat:tea", [20, 21]);
  await until("the live events", () => socket.notes.length === 22);
  await node.restart("SIGTERM");
  for (const index of [0, 19, 20, 21]) {
    const after = socket.calls[index][1];
    assert.deepEqual(await catchUp(node, "chat:tea", { after }), [range(index + 1, 22), true]);
    const { events } = await node.api("GET", `/rooms/chat:tea/history?after=${after}`);
    assert.deepEqual(events.map((it) => it.args[0]), range(index + 1, 22));
  }
  assert.deepEqual(await catchUp(node, "chat:other", { after: socket.calls[0][1] }), [[], false]);
  const stranger = await startNode(defer, CONFIG);
  assert.deepEqual(await catchUp(stranger, "chat:tea", { after: socket.calls[0][1] }), [[], false]);
});

check("complete and trimmed tell of events that are gone", async (defer) => {
  const node = await startNode(defer, CONFIG);
  const history = (query = "") => node.api("GET", `/rooms/short:a/history?${query}`);
  const { offset } = await node.emit("short:a", 0);
  assert.equal((await history()).trimmed, false);
  for (const value of range(1, 30)) await Promise.all([node.emit("short:a", value), node.emit("feed:a", value)]);
  await until("the room is trimmed", async () => (await history()).events.length === 10);
  for (const [asked, complete] of [[{ all: true }, false], [{ after: offset }, false], [{ last: 11 }, false], [{ last: 10 }, true]]) {
    assert.deepEqual(await catchUp(node, "short:a", asked), [range(20, 30), complete], JSON.stringify(asked));
  }
  const first = await history("order=newest&limit=6");
  const second = await history(`order=newest&limit=6&after=${first.next}`);
  assert.deepEqual([...first.events, ...second.events].map((it) => it.args[0]), range(20, 30).reverse());
  assert.deepEqual([first.trimmed, second.next], [true, null]);
});

check("settings, permissions, hooks and except apply", async (defer) => {
  const url = await serveJson(defer, (_, body) => {
    const answer = ({ id, rooms }) => (rooms[0] === "job:open" ? { id, snapshot: 7 } : { id, refuse: { code: "closed", message: "no" } });
    return [200, { results: JSON.parse(body).events.map(answer) }];
  });
  const node = await startNode(defer, `${CONFIG}[[hooks]]\nurl = "${url}"\nevents = ["snapshot:job"]\nsecret = "the secret of a hook in a test"`);
  for (const room of ["feed:a", "team:a", "job:a", "job:open", "chat:a"]) await node.emit(room, 1);
  await node.api("POST", "/emit", { room: "chat:a", event: "note", data: 2, except: ["user:ann"] });
  for (const [room, expected] of Object.entries({ "feed:a": [[], "forbidden"], "team:a": [[], "forbidden"], "job:a": [[], "closed"], "job:open": [[1], true], "chat:a": [[1], true] })) {
    assert.deepEqual(await catchUp(node, room, { last: 1 }), expected, room);
  }
  for (const history of [{ last: -1 }, { last: "5" }, { after: "nonsense" }, { after: 5 }, { all: true, last: 1 }]) {
    assert.deepEqual(await catchUp(node, "chat:a", history), [[], "invalid_params"]);
  }
  const { stderr } = await new Node(defer, '[channels.a]\nrooms = ["a"]\nclass = "live"\nhistory = true').run(["check"]);
  assert.match(stderr, /history = true: needs class/);
  assert.match((await node.run(["check"])).stdout, /up to 1000 earlier events of the last 1h; automatic recovery ends at recovery.window/);
});

check("a member gets no event twice, unless it has left in between", async (defer) => {
  const node = await startNode(defer, CONFIG);
  await fill(node, "chat:a", range(0, 5));
  const socket = await connect(node);
  const replies = await Promise.all([{ last: 2 }, { last: 2 }, { all: true }].map((it) => socket.join("chat:a", it)));
  assert.deepEqual(replies.map((it) => it.complete), [true, true, false]);
  await Promise.all([once(socket, "note"), node.emit("chat:a", 5)]);
  socket.emit("unsubscribe:chat", { id: "a" });
  assert.equal((await socket.join("chat:a", { last: 2 })).complete, true);
  assert.deepEqual(socket.notes, [3, 4, 5, 4, 5]);
});

check("a member's request is complete only if its catch-up covers it", async (defer) => {
  const node = await startNode(defer, `limits.events_per_minute_per_user = 12\n${CONFIG}`);
  const { offset } = await node.emit("chat:a", 0);
  await fill(node, "chat:a", [1, 2, 3]);
  const socket = await connect(node);
  await socket.join("chat:a", { last: 2 });
  assert.equal((await socket.join("chat:a", { after: offset })).complete, false);
  assert.equal((await socket.join("chat:a", { after: socket.calls[0][1] })).complete, true);
  await fill(node, "chat:b", range(0, 1000));
  for (const round of range(0, 6)) assert.equal((await socket.join("chat:b", { all: true })).complete, true, `repeat ${round} is not charged`);
});

check("a replayed event's offset is not taken for that of another room in its slot", async (defer) => {
  const node = await startNode(defer, `${CONFIG}[channels.pair]\nrooms = ["left:{id}", "right:{id}"]\nopen = true\nclass = "recoverable"\nhistory = true`);
  for (const [value, room] of ["left:a", "right:a", "left:a"].entries()) await node.emit(room, value);
  const socket = await connect(node);
  await socket.join("pair:a", { all: true });
  assert.deepEqual(await catchUp(node, "pair:a", { after: socket.calls[1][1] }), [[], false]);
});

for (const count of [2, 20]) {
  check(`an emit to ${count} rooms arrives once, and with withRooms once for each`, async (defer) => {
    const node = await startNode(defer, CONFIG);
    const emit = (data) => node.api("POST", "/emit", { rooms: range(0, count).map((id) => `chat:${id}`), event: "note", data });
    await emit(0);
    const sockets = await Promise.all([connect(node), connect(node), connect(node, "ann", { withRooms: true })]);
    await sockets[0].join("chat:0");
    for (const socket of sockets) await socket.emitWithAck("subscribe:chat", { ids: socket === sockets[0] ? ["1"] : ["0", "1"] }, { all: true });
    await emit(1);
    await until("the live event", () => sockets.map(({ notes }) => notes.length).join() === "2,2,4");
    for (const socket of sockets) await takeOffline(node, socket);
    await emit(2);
    for (const socket of sockets) await reconnect(node, socket);
    await node.emit("chat:1", 3);
    await until("the last event", () => sockets.every(({ notes }) => notes.includes(3)));
    assert.deepEqual(sockets.map(({ notes }) => notes.toSorted().join("")), ["0123", "0123", "0011223"]);
    assert.doesNotMatch(JSON.stringify(await node.api("GET", "/rooms/chat:1/history")), /other-rooms/);
  });
}

check("an acknowledgement names the rooms that were lost while it was pending", async (defer) => {
  const url = await serveJson(defer, async (_, body) => {
    await node.api("POST", "/rooms/job:a/leave", { users: ["ann"] });
    await until("the room is left", async () => (await roomsOf(node, socket)).length === 0);
    return [200, { results: JSON.parse(body).events.map(({ id }) => ({ id, snapshot: 7 })) }];
  });
  const node = await startNode(defer, `${CONFIG}[[hooks]]\nurl = "${url}"\nevents = ["snapshot:job"]\nsecret = "the secret of a hook in a test"`);
  const socket = await connect(node, "ann", { withRooms: true });
  assert.deepEqual((await socket.join("job:a", { all: true })).lost, ["job:a"]);
});

check("replays have a rate limit of their own", async (defer) => {
  const node = await startNode(defer, `limits.events_per_minute_per_user = 4\n${CONFIG}`);
  await fill(node, "chat:a", range(0, 1000));
  for (let read = 0; read < 2; read++) assert.deepEqual(await catchUp(node, "chat:a", { all: true }), [range(0, 1000), true]);
  assert.deepEqual(await catchUp(node, "chat:a", { all: true }), [[], "rate_limited"]);
  assert.equal((await (await connect(node, "ann")).join("chat:b")).ok, true);
});

check("withRooms names only the socket's own rooms, and recovery: false adds no offset", async (defer) => {
  const news = '[channels.news]\nrooms = ["news:{id}"]\nopen = true\nclass = "live"\n';
  const node = await startNode(defer, `${CONFIG}${news}[channels.quote]\nrooms = ["quote:{id}"]\nopen = true\nclass = "conflated"\ninterval = "10ms"`);
  await node.emit("chat:a", 0);
  const socket = await connect(node, "ann", { withRooms: true, recovery: false }, { transports: ["polling"] });
  assert.deepEqual((await socket.join("chat:a", { all: true })).rooms, ["chat:a"]);
  await socket.join("quote:a");
  for (const [data, target] of [{ room: "chat:a" }, { room: "quote:a" }, { rooms: ["user:ann", "user:bob"] }, { broadcast: true }].entries()) {
    await Promise.all([once(socket, "note"), node.api("POST", "/emit", { ...target, event: "note", data })]);
  }
  const via = (room) => ({ $rooms: [room] });
  assert.deepEqual(socket.calls, [[0, via("chat:a")], [0, via("chat:a")], [1, via("quote:a")], [2, via("user:ann")], [3]]);
  const batched = await connect(node, "bob", { withRooms: true });
  await batched.join("news:a");
  await fill(node, "news:a", range(0, 200));
  await until("the batch", () => batched.calls.length === 200);
  assert.deepEqual(batched.calls, range(0, 200).map((value) => [value, via("news:a")]));
});

check("clients with withRooms share a conflated value", async (defer) => {
  const node = await startNode(defer, `${CONFIG}[channels.quote]\nrooms = ["quote:{id}"]\nopen = true\nclass = "conflated"\ninterval = "10ms"`);
  const metric = async (prefix) => {
    const samples = (await node.metrics()).split("\n").filter((line) => line.startsWith(`tidings_${prefix}`));
    return samples.map((line) => Number(line.split(" ").at(-1))).reduce((sum, value) => sum + value);
  };
  const read = async (url, options) => (await fetch(url, options)).text();
  const openUrl = `${node.url}/socket.io/?EIO=4&transport=polling`;
  const subscribe = async () => {
    const url = `${openUrl}&sid=${JSON.parse((await read(openUrl)).slice(1)).sid}`;
    for (const body of [`40${JSON.stringify({ ...hs256({ sub: "ann" }), withRooms: true })}`, '420["subscribe:quote",{"id":"a"}]']) {
      await read(url, { method: "POST", body });
      await read(url);
    }
    return url;
  };
  const urls = await Promise.all(range(0, 8).map(subscribe));
  const value = "x".repeat(200_000);
  await node.emit("quote:a", value);
  await until("the value is queued", async () => (await metric("deliveries_total")) >= urls.length);
  const queuedBytes = await metric('memory_bytes{use="client_queues"}');
  assert.ok(queuedBytes < 3 * value.length, `${queuedBytes} bytes are queued`);
  for (const url of urls) {
    let packets = await read(url);
    // A ping that has become due is sent ahead of the value.
    if (packets === "2") packets = await read(url);
    assert.ok(packets.includes(`["note","${value}",{"$rooms":["quote:a"]}]`), packets.slice(0, 100));
  }
});

/** Returns a seeded generator of integers below a bound (Park and Miller). */
function seededRandom(seed) {
  let state = (seed * 2654435761) % 2147483647;
  return (bound) => (state = (state * 48271) % 2147483647) % bound;
}

/** Starts a proxy that leads each connection to a random node, and cuts the first few after a random number of bytes. */
async function startCuttingProxy(defer, nodes, random) {
  let cutsLeft = 5;
  const server = net.createServer((client) => {
    const upstream = net.connect(new URL(nodes[random(nodes.length)].url).port, "127.0.0.1");
    let allowance = cutsLeft-- > 0 ? 450 + random(random(2) ? 600 : 6000) : Infinity;
    client.on("error", () => {}).on("close", () => upstream.destroy()).pipe(upstream);
    upstream.on("error", () => {}).on("close", () => client.end());
    upstream.on("data", (chunk) => {
      client.write(chunk.subarray(0, allowance));
      if ((allowance -= chunk.length) <= 0) upstream.destroy();
    });
  });
  defer(() => server.close());
  await once(server.listen(0, "127.0.0.1"), "listening");
  return { defer, url: `http://127.0.0.1:${server.address().port}` };
}

for (const size of [1, 3]) {
  check(`${size} node(s): earlier and live events meet without a gap or a repeat, wherever the connection is cut`, async (defer) => {
    const nodes = await startCluster(defer, size, CONFIG);
    for (const node of nodes) await until("events are replicated", async () => (await node.emit("feed:a", 0)).kept, 30_000);
    const [EARLIER, TOTAL, names] = [60, 160, ["chat", "job", "team"]];
    const emitToAll = (values) => Promise.all(names.map((name) => fill(nodes.at(-1), `${name}:a`, values, name)));
    await emitToAll(range(0, EARLIER));
    const starting = range(1, 1 + Number(process.env.SEEDS ?? 20)).map(async (seed) => {
      const random = seededRandom(seed);
      const proxy = await startCuttingProxy(defer, nodes, random);
      const socket = createClient(proxy, hs256({ sub: `u${seed}`, teams: ["a"] }), { reconnection: true, reconnectionDelay: 5 });
      const client = { seed, events: names.map((name) => collect(socket, name)), replies: new Map(), newSockets: 0 };
      socket.on("connect", async () => {
        client.newSockets += Number(!socket.recovered);
        for (const name of names) {
          const reply = socket.emitWithAck(`subscribe:${name}`, { id: "a" }, { all: true }).then((it) => client.replies.set(name, it.complete), () => {});
          if (random(2)) await reply;
        }
      });
      return client;
    });
    const clients = await Promise.all(starting);
    for (const value of range(EARLIER, TOTAL)) await emitToAll([value]);
    for (const client of clients) {
      const hasAll = () => client.replies.size === names.length && client.events.every((calls) => calls.at(-1)?.[0] === TOTAL - 1);
      await until(`seed ${client.seed} has the last events`, hasAll, 40_000);
      for (const calls of client.events) assert.deepEqual(calls.map(([value]) => value), range(0, TOTAL), `seed ${client.seed}`);
      assert.deepEqual([client.newSockets, ...client.replies.values()], [1, true, true, true], `seed ${client.seed}`);
    }
  });
}

await runChecks();
