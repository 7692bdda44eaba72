// `listen.pubsub` beside a real Redis 7, byte for byte, and its limits.
// needs: nodes=7
import assert from "node:assert/strict";
import { once } from "node:events";
import { io as connect } from "socket.io-client";
import { Random } from "../../clients/lib/random.mjs";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { atExit, BACKPLANE, startCluster, startNode } from "../../clients/lib/node.mjs";
import { startRedis } from "../../clients/lib/redis.mjs";
import { Connection } from "./connection.mjs";

const [cluster, limited] = await Promise.all([
  startCluster(atExit, 3, 'cluster.queue = "1MiB"', BACKPLANE),
  startNode(atExit, 'link.queue = "8MiB"\nauth.mode = "none"', BACKPLANE),
]);

check("random commands get the replies and messages that Redis gives", async (cleanup) => {
  const servers = await Promise.all([startRedis(), startNode(atExit, "", BACKPLANE)]);
  const sides = await Promise.all(servers.map((it) => Promise.all([2, 3, 2, 3].map((protocol) => Connection.open(cleanup, it, protocol)))));
  const random = new Random(1);
  const text = (pieces, max) => random.list(1, max, () => random.pick(pieces)).join("");
  const channel = () => text(["a", "a", "b", "#", "\0"], 2);
  const pattern = () => text([..."ab#**?[]^-\\", "[a-b]", "[^a]", "[b-a]"], 4);
  const payload = () => random.pick(["", "\xff\r\n\0", "x".repeat(20_000)]);
  // Redis keeps patterns in a hash table, and unsubscribes in its order. The texts of errors are each server's own.
  const normalize = (output, isUnordered) => {
    const lines = output.replaceAll(/^-(\w+).*/gm, "-$1").split("\r\n");
    return isUnordered || output.split("pmessage").length > 2 ? lines.sort() : lines;
  };
  for (let step = 0; step < 1000; step += 1) {
    const [subscriber, publisher] = [random.integer(0, 1), random.integer(2, 3)];
    const [nth, ...command] = random.weighted(
      [3, () => [subscriber, random.pick(["subscribe", "SSUBSCRIBE", "UNSUBSCRIBE", "SUNSUBSCRIBE"]), ...random.list(0, 4, channel)]],
      [2, () => [subscriber, random.pick(["PSUBSCRIBE", "PSUBSCRIBE", "PUNSUBSCRIBE"]), ...random.list(0, 5, pattern)]],
      [5, () => [publisher, random.pick(["PUBLISH", "PUBLISH", "SPUBLISH"]), channel(), payload()]],
      [1, () => [random.integer(0, 3), "PUBSUB", random.pick(["NUMSUB", "shardnumsub"]), ...random.list(0, 3, channel)]],
      [1, () => [random.integer(0, 3), "PUBSUB", random.pick(["CHANNELS", "SHARDCHANNELS", "numpat"]), ...random.list(0, 2, pattern)]],
      [1, () => [random.integer(0, 3), ...random.pick([["PING"], ["PING", "\xff"], ["ECHO", "\xff"], ["SELECT", 1], ["SPUBLISH", "a"]])]],
    );
    const observe = async (side) => {
      const outputs = [await side[nth].run(command), ...(await Promise.all([side[0].run(), side[1].run()]))];
      return outputs.map((output) => normalize(output, command.length === 1 || /CHANNELS/.test(command[1])));
    };
    const [expected, actual] = await Promise.all(sides.map(observe));
    assert.deepEqual({ step, command, output: actual }, { step, command, output: expected });
  }
});

check("a confirmed subscription holds on all nodes", async (cleanup) => {
  const [publisher, ...subscribers] = await Promise.all(cluster.map((node) => Connection.open(cleanup, node)));
  for (const [prefix, count] of [["", "NUMSUB"], ["S", "SHARDNUMSUB"], ["P"]]) {
    for (let nth = 0; nth < 20; nth += 1) {
      const channel = `${prefix}${nth}#/#`;
      const name = count ? channel : [`${channel}*`, `?${nth}#*`][Number(nth === 19)];
      await Promise.all(subscribers.map((it) => it.run([`${prefix}SUBSCRIBE`, name])));
      publisher.send([prefix === "S" ? "SPUBLISH" : "PUBLISH", channel, "hello"]);
      for (const subscriber of subscribers) await subscriber.readUntil(/hello/);
      if (count) assert.match(await publisher.run(["PUBSUB", count, channel]), /#\r\n:2\r\n$/);
    }
  }
});

check("a subscription is not confirmed while a node may not know it", async (cleanup) => {
  const [first, second] = await startCluster(atExit, 2, "", BACKPLANE);
  const subscriber = await Connection.open(cleanup, first);
  await second.pause();
  await subscriber.run(["SUBSCRIBE", "a"]);
  assert.notEqual(await first.metric(`cluster_peer_alive{peer="${second.env.TIDINGS_NODE__NAME}"}`), 1);
});

check("a burst far above cluster.queue arrives whole and in order", async (cleanup) => {
  const [publisher, subscriber] = await Promise.all(cluster.map((node) => Connection.open(cleanup, node)));
  await subscriber.run(["SUBSCRIBE", "burst"]);
  const numbers = [...Array(1000).keys()];
  publisher.send(...numbers.map((nth) => ["PUBLISH", "burst", `${"x".repeat(20_000)} ${nth};`]));
  for (const nth of numbers) assert.equal((await subscriber.readUntil(/;/)).split(" ")[1], String(nth));
});

check("a subscriber that does not read is counted, then disconnected", async (cleanup) => {
  const [publisher, slow] = await Promise.all([0, 1].map(() => Connection.open(cleanup, limited)));
  await slow.run(["SUBSCRIBE", "slow"]);
  slow.socket.pause();
  const queuedBytes = () => limited.metric('memory_bytes{use="backend_queues"}');
  let peak = 0;
  while ((await publisher.run(["PUBLISH", "slow", "x".repeat(1 << 20)])) === ":1\r\n") peak = Math.max(peak, await queuedBytes());
  assert.ok(peak > 7 << 20 && peak < 12 << 20, `${peak} bytes`);
  assert.equal(await limited.metric("pubsub_slow_subscribers_total"), 1);
  await until("the memory is free", async () => (await queuedBytes()) < 1 << 20);
  slow.socket.resume();
  await slow.closed;
});

check("a command beyond a limit fails, and the connection stays open", async (cleanup) => {
  const connection = await Connection.open(cleanup, limited);
  for (const [command, error] of [
    [["SUBSCRIBE", "a", "x".repeat(8193)], /longer than 8192/],
    [["PSUBSCRIBE", "x".repeat(1025)], /longer than 1024/],
    [["PSUBSCRIBE", ...Array(10_001).keys()], /at most 10000/],
    [["PUBLISH", "x".repeat(8193), ""], /longer than 8192/],
    [["PUBLISH", "a", "x".repeat((30 << 20) + 1)], /at most 31457280 bytes/],
    [["SET", "a", "b"], /no keys or streams/],
  ]) {
    assert.match(await connection.run(command), error);
  }
  assert.equal(await connection.run(["PING"]), "+PONG\r\n");
});

check("the key needs the scope backend, for as long as the connection lasts", async (cleanup) => {
  const runKeyCommand = async (...args) => {
    const { code, stdout, stderr } = await limited.run(["key", ...args]);
    assert.equal(code, 0, stderr);
    return stdout;
  };
  const createKey = async (scope) => /tk_\w+/.exec(await runKeyCommand("create", scope, "--scope", scope))[0];
  const [emit, backend] = [await createKey("emit"), await createKey("backend")];
  const stranger = new Connection(cleanup, limited);
  stranger.send(["AUTH", emit], ["SUBSCRIBE", "a"], ["AUTH", backend], ["RESET"], ["SPUBLISH", "a", ""], ["QUIT"]);
  await stranger.closed;
  assert.deepEqual(stranger.input.match(/^\S+/gm), ["-NOPERM", "-NOAUTH", "+OK", "+RESET", "-NOAUTH", "+OK"]);
  const subscriber = await Connection.open(cleanup, limited, 2, backend);
  await subscriber.run(["SUBSCRIBE", "a"]);
  await runKeyCommand("revoke", backend.split("_")[1]);
  await subscriber.closed;
});

check("messages never reach the node's own clients", async (cleanup) => {
  const client = connect(limited.url, { transports: ["websocket"], auth: { userId: "ann" } });
  cleanup(() => client.close());
  await once(client, "connect");
  const received = once(client, "news");
  const publisher = await Connection.open(cleanup, limited);
  await publisher.run(["PUBLISH", "socketio", JSON.stringify({ method: "emit", event: "news", data: [1] })]);
  await limited.api("POST", "/emit", { broadcast: true, event: "news", data: 2 });
  assert.equal((await received)[0], 2);
});

check("a stopping node serves subscribers while it hands over its data", async (cleanup) => {
  const [stopping, other, hung] = await startCluster(atExit, 3, "", BACKPLANE);
  const [subscriber, publisher] = await Promise.all([stopping, other].map((node) => Connection.open(cleanup, node)));
  await subscriber.run(["SUBSCRIBE", "a"]);
  // The hand-over waits for this node.
  await hung.pause();
  stopping.child.kill();
  await until("the private port is closed", () => fetch(stopping.privateUrl).then(() => false, () => true));
  assert.match(await publisher.run(["PUBSUB", "NUMSUB", "a"]), /:1\r\n$/);
  await publisher.run(["PUBLISH", "a", "late"]);
  await until("the message", () => subscriber.input.includes("late"));
});

await runChecks();
