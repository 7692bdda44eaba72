// A node that sees 64 cores.
// Such a node is as busy as eight ordinary ones.
// needs: preload, nodes=8
import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { check, once, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, subscribe } from "../../clients/lib/clients.mjs";
import { buildCoresLibrary } from "../../clients/lib/cores.mjs";
import { startNode } from "../../clients/lib/node.mjs";

const env = { LD_PRELOAD: buildCoresLibrary(64), TIDINGS_NODE__SHARDS: undefined };
const OPEN = 'auth.mode = "none"\nchannels.chat.rooms = ["chat:{id}"]\nchannels.chat.class = "live"\nchannels.chat.open = true\n';

const shardsOf = async (node) => (await (await node.request("GET", "/api/health/detailed")).json()).shards;
const connectMany = (node, count) => Promise.all(Array.from({ length: count }, () => connectClient(node, {})));

function countShardWakeups({ child }) {
  const tasks = `/proc/${child.pid}/task`;
  const statuses = readdirSync(tasks).sort().map((id) => readFileSync(`${tasks}/${id}/status`, "utf8"));
  return statuses.filter((it) => /^Name:\tshard-/.test(it)).map((it) => Number(it.match(/^voluntary_ctxt_switches:\t(\d+)/m)[1]));
}

check("the budget bounds the automatic shards, and a configured number stands with a warning", async (defer) => {
  for (const [shards, memory, expected, warns] of [[0, "256MiB", 8, false], [0, "2GiB", 64, false], [9, "256MiB", 9, true]]) {
    const node = await startNode(defer, `node.shards = ${shards}\nlimits.memory = "${memory}"`, { env });
    assert.deepEqual([(await shardsOf(node)).length, node.log.includes("node.shards does not fit")], [expected, warns]);
    await node.stop();
  }
});

check("automatic shards take 128 clients each, and then the same number", async (defer) => {
  const node = await startNode(defer, `${OPEN}limits.memory = "96MiB"`, { env });
  // A shard can briefly count a new client twice.
  for (const [added, expected] of [[100, [100, 0, 0]], [100, [128, 72, 0]], [250, [150, 150, 150]]]) {
    for (let count = 0; count < added; count++) await connectClient(node, {});
    let counts;
    const matches = async () => {
      counts = (await shardsOf(node)).map((it) => it.connections);
      return counts.every((count, index) => Math.abs(count - expected[index]) <= 2);
    };
    await until(() => `the shards have about ${expected}, not ${counts}`, matches);
  }
});

check("an emit to one client wakes one shard, whatever the room's name", async (defer) => {
  const node = await startNode(defer, `${OPEN}node.shards = 16`, { env });
  const [socket] = await connectMany(node, 1);
  const objectId = "507f1f77bcf86cd799439011";
  await node.api("POST", `/rooms/${objectId}/join`, { sockets: [socket.id] });
  let increases;
  const wakesOneShard = async () => {
    const before = countShardWakeups(node);
    for (let number = 0; number < 100; number++) {
      await Promise.all([once(socket, "note"), node.emit(number % 2 ? socket.id : objectId, number)]);
    }
    increases = countShardWakeups(node).map((count, index) => count - before[index]);
    return increases.filter((it) => it >= 25).length === 1;
  };
  // Every shard also wakes for each slot that the history opens after the start.
  await until(() => `one shard wakes: ${increases}`, wakesOneShard, 30_000);
});

check("pages list every socket once while others come and go", async (defer) => {
  const node = await startNode(defer, `${OPEN}node.shards = 4`, { env });
  const sockets = await connectMany(node, 80);
  const members = sockets.slice(20);
  await Promise.all(members.map((socket) => subscribe(socket, "chat", { id: "a" })));
  for (const [path, expected] of [["/rooms/chat:a?", members], ["/sockets?namespace=/&", sockets], ["/sockets?", sockets]]) {
    const listed = [];
    for (let after = ""; after !== null; ) {
      const [passer] = await connectMany(node, 1);
      const page = await node.api("GET", `${path}limit=3${after && `&after=${after}`}`);
      assert.equal(page.count, expected.length + Number(expected === sockets));
      listed.push(...page.sockets.map(({ id }) => id).filter((id) => id !== passer.id));
      await node.api("POST", `/sockets/${passer.id}/disconnect`, {});
      after = page.next;
    }
    assert.deepEqual(listed, expected.map(({ id }) => id).sort());
  }
});

await runChecks();
