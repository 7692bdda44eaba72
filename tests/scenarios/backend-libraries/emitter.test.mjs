// What the queued `Emitter` reports, and what it holds while idle.
import assert from "node:assert/strict";
import { inspect } from "node:util";
import { runInNewContext } from "node:vm";
import { ObjectId, UUID } from "mongodb";
import { check, runChecks, sleep, until } from "../../clients/lib/check.mjs";
import { API_KEY, atExit, startNode } from "../../clients/lib/node.mjs";
import { folder } from "../../clients/link/installed.mjs";
import { LANGUAGES, library, pathOf, PYTHON } from "./backends.mjs";
import { CLOSED_URL, hang, note, pass, run, startProxy, storedNotes } from "./support.mjs";

const node = await startNode(atExit, "");
const env = { PATH: process.env.PATH, TIDINGS_URL: node.privateUrl, TIDINGS_API_KEY: API_KEY, CLOSED_URL };

check("Python: missing and valid user ids", () => run(PYTHON, [pathOf("user_ids.py")], { env }));
check("Python: threads, forks, event loops and the exit", () => run(PYTHON, [pathOf("lifecycle.py")], { env }));

for (const backend of LANGUAGES) {
  check(`${backend.name}: a drop is reported with its rooms before flush returns`, async () => {
    const emitter = backend.emitter(node.privateUrl);
    await emitter.emit(note(["a", ""], 1));
    const { isFlushed, dropped } = await emitter.flush();
    assert.deepEqual([isFlushed, dropped.map(({ event, rooms }) => [event, rooms])], [false, [["note", ["a", ""]]]]);
  });

  check(`${backend.name}: a drop fails each flush until a later event is emitted`, async () => {
    const emitter = backend.emitter(node.privateUrl);
    const flushAfter = async (...rooms) => {
      for (const room of rooms) await emitter.emit(note(room, 1));
      return (await emitter.flush()).isFlushed;
    };
    const results = [await flushAfter(), await flushAfter("a"), await flushAfter("", "a"), await flushAfter(), await flushAfter("a")];
    assert.deepEqual(results, [true, true, false, false, true]);
  });

  check(`${backend.name}: flush fails after an event was given up or not kept`, async (defer) => {
    const { url } = await startProxy(defer, node, () => [200, { results: [{ kept: false }] }]);
    for (const emitter of [backend.emitter(url), backend.emitter(CLOSED_URL, { patience: 100 })]) {
      await emitter.emit(note("a", 1));
      const { isFlushed, dropped } = await emitter.flush();
      assert.deepEqual([isFlushed, dropped.length], [false, 1]);
    }
  });

  check(`${backend.name}: flush fails after the queue was full`, async (defer) => {
    const { promise: isReleased, resolve: release } = Promise.withResolvers();
    const { url } = await startProxy(defer, node, ({ forward }) => isReleased.then(() => forward()));
    const emitter = backend.emitter(url, { queue: 1 });
    for (const data of [1, 2]) await emitter.emit(note("a", data));
    release();
    const { isFlushed, dropped } = await emitter.flush();
    assert.deepEqual([isFlushed, dropped.map(({ reason }) => reason)], [false, ["1 events are already queued"]]);
  });

  check(`${backend.name}: an event above the node's body limit is dropped alone`, async () => {
    const [emitter, room] = [backend.emitter(node.privateUrl, { patience: 20_000 }), `trades:large-${backend.name}`];
    const large = "x".repeat(11_000_000);
    for (const data of [large, 1, large, 2]) await emitter.emit(note(room, data));
    const { dropped } = await emitter.flush();
    assert.deepEqual(dropped.map(({ reason }) => reason.includes("limits.api_body")), [true, true]);
    assert.deepEqual(await storedNotes(node, room), [1, 2]);
  });

  check(`${backend.name}: each node's error is reported once`, async () => {
    const emitter = backend.emitter([CLOSED_URL, `${CLOSED_URL}/other`], { patience: 3000 });
    await emitter.emit(note("a", 1));
    const { dropped, trouble } = await emitter.flush();
    assert.deepEqual([dropped.length, trouble.length], [1, 2]);
  });

  check(`${backend.name}: a response without a result for each emit is retried`, async (defer) => {
    const { url } = await startProxy(defer, node, () => [200, { results: [] }], () => [200, { results: "?" }], pass);
    const [emitter, room] = [backend.emitter(url), `trades:${backend.name}`];
    await emitter.emit(note(room, 1));
    await emitter.flush();
    assert.deepEqual(await storedNotes(node, room), [1]);
  });

  check(`${backend.name}: an idle connection is closed, but not one that awaits a response`, async (defer) => {
    let isClosedByEmitter = false;
    const { url, bodies } = await startProxy(defer, node, ({ request, forward }) => {
      request.socket.server.keepAliveTimeout = 0;
      request.socket.once("end", () => (isClosedByEmitter = true));
      return sleep(1500).then(() => forward());
    });
    const emitter = backend.emitter(url);
    for (const data of [1, 2]) await emitter.emit(note("a", data)).then(() => emitter.flush());
    assert.equal(bodies.length, 2);
    await until("the connection is closed", () => isClosedByEmitter);
  });
}

check("JavaScript: concurrent flushes all fail, and one that times out hides no drop", async (defer) => {
  const { promise: isReleased, resolve: release } = Promise.withResolvers();
  const { url } = await startProxy(defer, node, ({ forward }) => isReleased.then(() => forward()));
  const emitter = new library.Emitter({ url, key: API_KEY }).on("dropped", () => {});
  emitter.to("a").emit("note");
  emitter.to("a").emit("unencodable", 1n);
  assert.equal(await emitter.flush(1), false);
  emitter.to("a").emit("note");
  release();
  assert.equal(await emitter.flush(), false);

  emitter.to("").emit("rejected");
  const flushes = [emitter.flush(), emitter.flush()];
  emitter.to("a").emit("note");
  assert.deepEqual(await Promise.all([...flushes, emitter.flush()]), [false, false, false]);
});

check("JavaScript: warnings are printed before flush returns", async () => {
  for (const [emit, expected] of [['to(["a", ""]).emit("note")', /note was dropped.*'a'/], ['emitQuote("A", 1n)', /JSON.*quotes\/A/]]) {
    const code = `const it = new (require("@tidings/emitter").Emitter)(); it.${emit}; it.flush().then(() => process.exit());`;
    assert.match((await run("node", ["--eval", code], { env, cwd: folder })).stderr, expected);
  }
});

check("JavaScript: process.exit reports the events that no node has confirmed", async (defer) => {
  const { url } = await startProxy(defer, node, pass, hang);
  const exitWith = (listener) => {
    const code = `const it = new (require("@tidings/emitter").Emitter)({ url: "${url}" })${listener};
      it.emit("first");
      it.flush(${listener ? "" : 100}).then(() => it.to("a").emit("second") && it.flush(100)).then(() => process.exit());`;
    return run("node", ["--eval", code], { env, cwd: folder });
  };
  assert.equal((await exitWith('.on("dropped", ({ event }) => console.log(event))')).stdout, "second\n");
  assert.match((await exitWith("")).stderr, /TIDINGS_EMITTER.*second was dropped: the process exited.*'a'/);
});

/** Returns an emitter with the lists of what it has sent to the node, and of what it has dropped. */
async function watchEmitter(defer) {
  const [{ url, bodies }, dropped] = [await startProxy(defer, node), []];
  const emitter = new library.Emitter({ url, key: API_KEY }).on("dropped", (it) => dropped.push(it));
  return { emitter, dropped, sent: () => bodies.flat().map(({ rooms, path }) => rooms?.join() ?? path) };
}

check("JavaScript: an event for a missing user, symbol or namespace is dropped", async (defer) => {
  const { emitter, dropped, sent } = await watchEmitter(defer);
  const record = { id: "ann", password: "hidden" };
  // `Document.prototype.toString` in Mongoose's lib/document.js returns `inspect` of the fields.
  const document = { toString: () => inspect(record) };
  const missing = [undefined, null, NaN, false, record, document, Object.create(null), Promise.resolve("ann"), () => "ann", Symbol("ann")];
  for (const value of missing) {
    emitter.user(value).emit("note");
    emitter.user(["ann", value]).to("a").volatile.emit("note");
    emitter.of(value).emit("note");
    for (const method of ["emitPortfolioUpdate", "emitTradeExecuted", "emitTradeFailed", "emitQuote"]) emitter[method](value, {});
    emitter.emitWatchlistQuote(value, "A", {});
    emitter.emitWatchlistQuote("ann", value, {});
  }
  emitter.user("").emit("note");
  assert.equal(await emitter.flush(), false);
  assert.deepEqual([sent(), dropped.length], [[], missing.length * 9 + 1]);
  assert.deepEqual(dropped[0], { event: "note", rooms: ["user:"], reason: "undefined cannot be used as a user id" });
  assert.doesNotMatch(inspect(dropped), /hidden/);

  for (const value of [undefined, null, record]) emitter.except(value).emit("excepting");
  await emitter.flush();
  assert.equal(dropped.filter(({ event }) => event === "excepting").length, 3);
});

check("JavaScript: a user id can be a string, a number or an object with its own text", async (defer) => {
  const { emitter, dropped, sent } = await watchEmitter(defer);
  const ids = ["null", 0, 7n, new ObjectId(), new UUID(), new String("joe"), Buffer.from("bob"), { [Symbol.toPrimitive]: () => "eve" }];
  for (const id of ids) {
    emitter.user(id).emit("note");
    emitter.emitTradeExecuted(id, {});
  }
  emitter.user(new Set([1, [2]])).emit("note");
  await emitter.flush();
  const expected = ids.flatMap((id) => [`user:${id}`, `/api/v1/users/${id}/trades/executed`]);
  assert.deepEqual([sent(), dropped], [[...expected, "user:1,user:2"], []]);
});

check("JavaScript: only emitTradeFailed adds an error's name and message", async () => {
  const emitter = new library.Emitter({ url: node.privateUrl, key: API_KEY });
  const error = Object.assign(new RangeError("no funds", { cause: "hidden" }), { code: 7 });
  const custom = Object.assign(new Error("hidden"), { token: "hidden", toJSON: () => "chosen" });
  for (const it of [error, runInNewContext('new Error("other realm")'), custom, { error }]) emitter.emitTradeFailed("ann", it);
  emitter.emitTradeExecuted("ann", error);
  await emitter.flush();
  assert.deepEqual(await storedNotes(node, "trades:ann"), [
    { code: 7, name: "RangeError", message: "no funds" },
    { name: "Error", message: "other realm" },
    "chosen",
    { error: { code: 7 } },
    { code: 7 },
  ]);
});

await runChecks();
