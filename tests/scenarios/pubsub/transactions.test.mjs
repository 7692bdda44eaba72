// Transactions and refused commands on both Redis listeners, beside a real Redis 7 and with real clients.
import assert from "node:assert/strict";
import { once } from "node:events";
import { fileURLToPath } from "node:url";
import { Redis } from "ioredis";
import { createClient } from "redis";
import { io as connect } from "socket.io-client";
import { Random } from "../../clients/lib/random.mjs";
import { PORTS } from "../../clients/lib/addresses.mjs";
import { check, collect, runChecks, until } from "../../clients/lib/check.mjs";
import { API_KEY, spawnChild, startNode } from "../../clients/lib/node.mjs";
import { startRedis } from "../../clients/lib/redis.mjs";
import { Connection } from "./connection.mjs";

const [python, script] = ["../../../.tools/venv/bin/python", "pipeline.py"].map((path) => fileURLToPath(new URL(path, import.meta.url)));
const event = (number, padding) => JSON.stringify({ method: "emit", event: "e", data: [number], padding });
const publish = (...args) => ["PUBLISH", "socketio", event(...args)];
const END = -1;

/** Subscribes, and returns a function that gives the numbers received so far. */
async function subscribe(cleanup, server) {
  const subscriber = await Connection.open(cleanup, server);
  await subscriber.run(["SUBSCRIBE", "socketio"]);
  return () => [...subscriber.input.matchAll(/\[(-?\d+)\]/g)].map((match) => Number(match[1]));
}

async function connectClient(cleanup, node) {
  // Without recovery, a broadcast carries no offset.
  const client = connect(node.url, { transports: ["websocket"], auth: { userId: "ann", recovery: false } });
  cleanup(() => client.close());
  const events = collect(client, "e");
  await once(client, "connect");
  return () => events.flat();
}

async function start(cleanup, listener) {
  const node = await startNode(cleanup, 'auth.mode = "none"\nlimits.api_body = "512KiB"', { hasFixedPorts: true });
  const received = await (listener === "pubsub" ? subscribe : connectClient)(cleanup, node);
  const connection = await Connection.open(cleanup, { host: node.host, port: PORTS[listener] });
  return { node, connection, received, refusedCount: () => node.metric(`redis_refused_commands_total{listener="${listener}"}`) };
}

async function allDelivered({ connection, received }) {
  await connection.run(publish(END));
  await until("the last message", () => received().includes(END));
  return received().slice(0, -1);
}

for (const listener of ["pubsub", "redis"]) {
  check(`${listener}: random transactions reply and deliver as on Redis`, async (cleanup) => {
    const redis = await startRedis();
    const sides = [{ connection: await Connection.open(cleanup, redis), received: await subscribe(cleanup, redis) }, await start(cleanup, listener)];
    const random = new Random(1);
    let number = 0;
    const nextCommands = () =>
      random.weighted(
        [6, () => [publish((number += 1))]],
        [6, () => [[random.pick(["MULTI", "exec"])]]],
        [2, () => [random.pick([["DISCARD"], ["PING"], ["ECHO", "a"], ["SELECT", 0]])]],
        [2, () => [random.pick([["NOPE"], ...["PUBLISH", "MULTI", "EXEC", "DISCARD", "RESET"].map((name) => [name, "a"])])]],
        [1, () => [["RESET"], [random.pick(["MULTI", "EXEC", "RESET"])], ["AUTH", API_KEY]]],
      );
    for (let step = 0; step < 200; step += 1) {
      const commands = [...random.list(1, 12, nextCommands).flat(), ["EXEC"]];
      const observe = async ({ connection }) => {
        await connection.run(["HELLO", 2 + (step % 2)]);
        return (await connection.run(...commands)).replaceAll(/^-(\w+).*/gm, "-$1");
      };
      const [expected, actual] = await Promise.all(sides.map(observe));
      assert.deepEqual({ commands, output: actual }, { commands, output: expected });
    }
    assert.deepEqual(await allDelivered(sides[1]), await allDelivered(sides[0]));
  });

  check(`${listener}: a refused transaction delivers nothing`, async (cleanup) => {
    const side = await start(cleanup, listener);
    const oversized = listener === "redis" ? publish(2, "x".repeat(512 << 10)) : ["PUBLISH", "a", "x".repeat((30 << 20) + 1)];
    for (const commands of [
      [["INCR", "a"]],
      [["SUBSCRIBE", "a"]],
      [["PUBSUB", "NUMPAT"]],
      [["HELLO", 3]],
      [["PUBLISH", "x".repeat(8193), "not an event"]],
      [oversized],
      Array(128).fill(publish(2, "x".repeat(256 << 10))),
    ]) {
      const output = await side.connection.run(["MULTI"], publish(1), ...commands, publish(3), ["EXEC"]);
      assert.match(output, /^\+OK\r\n(\+QUEUED\r\n)+-ERR.*\r\n\+QUEUED\r\n-EXECABORT.*\r\n$/);
    }
    await side.connection.run(oversized);
    assert.deepEqual(await allDelivered(side), []);
    assert.equal(await side.refusedCount(), 8);
  });

  check(`${listener}: real clients publish in transactions, and their handshakes are not reported`, async (cleanup) => {
    const side = await start(cleanup, listener);
    const url = listener === "pubsub" ? side.node.pubsubUrl : side.node.emitterUrl;
    assert.deepEqual(await once(spawnChild(python, [script, url, event(0)], { stdio: "inherit" }), "close"), [0, null]);
    const ioredis = new Redis(url);
    assert.deepEqual(await ioredis.multi().publish("socketio", event(1)).exec(), [[null, 1]]);
    await ioredis.quit();
    for (const RESP of [2, 3]) {
      const client = await createClient({ url, RESP }).connect();
      assert.deepEqual(await client.multi().publish("socketio", event(RESP)).exec(), [1]);
      await client.close();
    }
    // https://stackexchange.github.io/StackExchange.Redis/Configuration
    await side.connection.run(["CONFIG", "GET", "timeout"], ["CLUSTER", "NODES"], ["GET", "__Booksleeve_TieBreak"]);
    assert.deepEqual(await allDelivered(side), [0, 0, 0, 0, 1, 2, 3]);
    assert.equal(await side.refusedCount(), 0);
  });

  check(`${listener}: refused commands are counted, logged and shown by doctor`, async (cleanup) => {
    const { node, connection, refusedCount } = await start(cleanup, listener);
    const invented = Array.from({ length: 100 }, (_, nth) => ["X".repeat(1 + (nth % 10)) + "Y".repeat(nth / 10)]);
    await connection.run(...Array(40).fill(["incr", "hunter2"]), ["hunter2"], ["EVAL", "hunter2", ...Array(20).keys()], ...invented);
    assert.equal(await refusedCount(), 142);
    await until("the log names EVAL", () => /EVAL.*keep Redis/.test(node.log));
    assert.equal(node.log.match(/INCR/g).length, 1);
    const { stdout } = await node.run(["doctor"]);
    assert.match(stdout, new RegExp(`listen.${listener} refused INCR \\(40 in total.*\n.*keep Redis`));
    assert.equal(stdout.match(/ in total/g).length, 64);
    assert.doesNotMatch(node.log + stdout, /hunter2/i);
  });
}

check("a transaction counts against the memory budget until its connection ends", async (cleanup) => {
  const node = await startNode(cleanup, 'limits.memory = "64MiB"', { hasFixedPorts: true });
  const connections = await Promise.all([0, 1, 2].map(() => Connection.open(cleanup, node)));
  const commands = Array(3500).fill(publish(1, "x".repeat(8 << 10)));
  for (const connection of connections) connection.send(["MULTI"], ...commands);
  const isRefused = ({ input }) => input.includes("-OOM");
  await until("a transaction is refused", () => {
    for (const connection of connections) connection.send(["PING"]);
    return connections.some(isRefused);
  }, 30_000);
  for (const { socket } of connections) socket.destroy();
  await until("the memory is free", async () => (await node.metric('memory_bytes{use="request_bodies"}')) < 1 << 20);
  assert.equal(await node.metric("pubsub_messages_total"), 0);
});

await runChecks();
