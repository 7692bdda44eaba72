// Change streams and snapshots through failovers, upgrades and restores. TIDINGS_PREVIOUS is the daemon of 0.5.0.
// The members of a replica set count as nodes.
// needs: long, previous=ae2b5725, nodes=6
import assert from "node:assert/strict";
import { parseEnv } from "node:util";
import { runInNewContext } from "node:vm";
import { check, runChecks, sleep } from "../../clients/lib/check.mjs";
import { connectClient } from "../../clients/lib/clients.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { Node, startNode } from "../../clients/lib/node.mjs";
import { startReplicaSet, waitFor } from "./replica-set.mjs";
import { formMixedCluster } from "../upgrades/mixed.mjs";

const SEVERAL_EVENTS = docExample("mongodb.md", "mongodb-events");
const ONE_EVENT = SEVERAL_EVENTS.replace(/events = [^]*/, 'event = "trade:executed"');
const UNKNOWN_ERROR = 8;

// Fails a read and the first attempt to resume. The Rust driver's `ChangeStreamAggregate::build` (3.10) has no resume
// token left for the second.
const BROKEN_RESUME = {
  failCommands: ["getMore", "aggregate"],
  closeConnection: true,
  blockConnection: true,
  blockTimeMS: 300,
};

/** @type {(uri: string, stream?: string) => string} */
const settings = (uri, stream = ONE_EVENT) => `[mongodb]\nuri = "${uri}"\nsessions = ""\n${stream}`;

/** @type {(symbol: unknown, status?: string) => import("mongodb").Document} */
const trade = (symbol, status = "executed") => ({ userId: "ann", symbol, status });

/** @param {Node} node */
const isReading = (node) => node.metric('mongodb_stream_reading{stream="trades"}');

/** @param {Node} node */
const untilReading = (node) => waitFor("the stream is open", () => isReading(node));

/** @param {Node} node */
const health = async (node) => (await (await node.request("GET", "/api/health/detailed")).json()).mongodb;

/**
 * Waits for the last of `symbols`, and asserts that Ann's room has exactly those. Returns the event names.
 * @param {Node} node
 * @param {unknown[]} symbols
 */
async function expectTrades(node, symbols) {
  /** @type {() => Promise<{ event: string, args: { symbol: unknown }[] }[]>} */
  const events = async () => (await node.api("GET", "/rooms/trades:ann/history?limit=1000")).events;
  const sent = async () => (await events()).map(({ args }) => args[0].symbol);
  await waitFor("the last trade arrives", async () => (await sent().catch(() => [])).at(-1) === symbols.at(-1));
  assert.deepEqual(await sent(), symbols);
  return (await events()).map(({ event }) => event);
}

check("a stream takes over the position of 0.5.0, and keeps the order of several events", async (defer) => {
  const { uri, trades } = await startReplicaSet(defer);
  const [old, next] = [ONE_EVENT, SEVERAL_EVENTS].map(
    (stream) => new Node(defer, settings(uri, stream), { hasFixedPorts: true }),
  );
  old.program = process.env.TIDINGS_PREVIOUS;
  assert.ok(old.program);
  await formMixedCluster([old, next, new Node(defer, settings(uri, ""), { hasFixedPorts: true })]);
  await next.stop();
  await untilReading(old);
  await trades.insertOne(trade("first"));
  await expectTrades(old, ["first"]);
  await (await next.start()).waitUntilReady();
  await old.stop();

  const symbols = Array.from({ length: 60 }, (_, n) => n);
  await trades.insertMany(symbols.map((n) => trade(n, ["pending", "failed", "executed"][n % 3])));
  await trades.updateOne({ symbol: 0 }, { $set: { status: "unlisted" } });
  await trades.updateOne({ symbol: 3 }, { $set: { status: "failed" } });
  const names = symbols.map((n) => ["trade:placed", "trade:failed", "trade:executed"][n % 3]);
  assert.deepEqual(await expectTrades(next, ["first", ...symbols, 3]), ["trade:executed", ...names, "trade:failed"]);
  assert.equal((await health(next)).streams[0].skipped, 0);

  await (await old.start()).waitUntilReady();
  await next.stop("SIGKILL");
  await trades.insertOne(trade("last"));
  await expectTrades(old, ["first", ...symbols, 3, "last"]);
});

check("a retried resume misses no change", async (defer) => {
  const { uri, trades, fail } = await startReplicaSet(defer);
  const node = await startNode(defer, settings(uri));
  await untilReading(node);
  await trades.insertOne(trade("before"));
  await expectTrades(node, ["before"]);
  const untilHit = await fail({ times: 2 }, BROKEN_RESUME);
  await untilHit();
  await trades.insertOne(trade("during"));
  await expectTrades(node, ["before", "during"]);
});

check("a retried resume misses no logout", async (defer) => {
  const { uri, db, fail } = await startReplicaSet(defer);
  /** @type {import("mongodb").Collection<{ _id: string, session: string, expires: Date }>} */
  const sessions = db.collection("sessions");
  await sessions.insertOne({ _id: "a", session: '{"userId":"ann"}', expires: new Date(Date.now() + 3_600_000) });
  const node = await startNode(defer, `mongodb = { uri = "${uri}", timeout = "10s" }`);
  await waitFor("sessions are watched", async () => (await health(node)).logout.by === "changeStream");
  const socket = await connectClient(node, { sessionID: "a", userId: "ann" });
  const untilHit = await fail({ times: 2 }, BROKEN_RESUME);
  await untilHit();
  await sessions.deleteMany();
  await waitFor("the socket is closed", () => socket.disconnected);
});

check("a new stream misses nothing if the primary dies before the first checkpoint", async (defer) => {
  const { uri, trades, fail, findPrimary } = await startReplicaSet(defer, 3);
  const untilHit = await fail("alwaysOn", { failCommands: ["update"], errorCode: UNKNOWN_ERROR });
  const node = await startNode(defer, settings(uri));
  await untilHit();
  const hasStarted = await isReading(node);
  (await findPrimary()).kill("SIGKILL");
  if (!hasStarted) await untilReading(node);
  await trades.insertOne(trade("after"));
  await expectTrades(node, ["after"]);
});

check("a stream survives a frozen and a killed primary", async (defer) => {
  const { uri, trades, findPrimary } = await startReplicaSet(defer, 3);
  const node = await startNode(defer, settings(uri));
  await untilReading(node);
  const sent = [];
  for (const signal of /** @type {const} */ (["SIGSTOP", "SIGKILL"])) {
    const primary = await findPrimary();
    primary.kill(signal);
    await trades.insertOne(trade(signal));
    sent.push(signal);
    await expectTrades(node, sent);
    primary.kill("SIGCONT");
  }
});

check("an idle stream writes only its renewals", async (defer) => {
  const { uri, db } = await startReplicaSet(defer);
  await untilReading(await startNode(defer, settings(uri)));
  const countWrites = async () => (await db.collection("tidings_leases").findOne())?.beat;
  const [startedAt, before] = [Date.now(), await countWrites()];
  await sleep(9000);
  const writes = (await countWrites()) - before;
  assert.ok(writes <= (Date.now() - startedAt) / 1500 + 2, `${writes} writes`);
});

check("the manual's steps for a restore repeat no trade", async (defer) => {
  const source = await startReplicaSet(defer);
  await source.trades.insertOne(trade("old"));
  const node = await startNode(defer, settings(source.uri));
  await untilReading(node);
  const names = ["trades", "tidings_leases"];
  const dump = await Promise.all(names.map((name) => source.db.collection(name).find().toArray()));
  const sent = [];
  for (const { uri, db, trades } of [source, await startReplicaSet(defer)]) {
    await node.stop();
    await db.dropDatabase();
    for (const [index, name] of names.entries()) await db.collection(name).insertMany(dump[index]);
    const mongosh = { db: { getCollection: db.collection.bind(db) } };
    await runInNewContext(docExample("mongodb.md", "mongodb-restore"), mongosh);
    Object.assign(node.env, { TIDINGS_MONGODB__URI: uri });
    await untilReading(await node.start());
    await trades.insertOne(trade(uri));
    sent.push(uri);
    await expectTrades(node, sent);
  }
});

check("queued snapshots wait for more than two timeouts, and have only the listed fields", async (defer) => {
  const { uri, db, fail } = await startReplicaSet(defer);
  const users = Array.from({ length: 64 }, (_, n) => `user-${n}`);
  await db.collection("portfolios").insertMany(users.map((userId) => ({ userId, cash: 5, brokerToken: "hidden" })));
  const env = parseEnv(docExample("mongodb.md", "mongodb-fields"));
  // This pool admits eight queries at a time, so the last ones wait for 5.6 s.
  const node = await startNode(defer, settings(`${uri}&maxPoolSize=10`, ""), { env });
  assert.doesNotMatch(node.log, /whole documents/);
  const sockets = await Promise.all(users.map(async (user) => connectClient(node, await node.session(user))));
  await fail("alwaysOn", { failCommands: ["find"], blockConnection: true, blockTimeMS: 800 });
  const replies = await Promise.all(sockets.map((socket) => socket.emitWithAck("subscribe:portfolio")));
  for (const reply of replies) assert.deepEqual(reply.snapshot ?? reply, { cash: 5 });
});

await runChecks({ deadlineMs: 180_000 });
