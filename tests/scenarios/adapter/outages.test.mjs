// Servers and nodes that start, stop and fail.
// needs: nodes=4
import assert from "node:assert/strict";
import { check, collect, once, runChecks, until } from "../../clients/lib/check.mjs";
import { API_KEY, atExit, BACKPLANE, formCluster, Node, startCluster, startNode } from "../../clients/lib/node.mjs";
import { connectClient, eventsUntilEnd, newApplication, roundTrip, startPair, startServer, startTap, WAYS } from "../../clients/adapter/support.mjs";

process.env.TIDINGS_API_KEY = API_KEY;
const shared = await startNode(atExit, "", BACKPLANE);
const range = (count) => [...Array(count).keys()];
const socketCount = ({ io }) => io.timeout(500).fetchSockets().then(({ length }) => length, () => "error");

async function assertRequestsFail(server) {
  assert.equal(await socketCount(server), "error");
  await assert.rejects(server.io.to("nobody").timeout(500).emitWithAck("question"), /timed out/);
}

check("a request includes a server whose news has not arrived yet", async (cleanup) => {
  const [tap, application] = [await startTap(cleanup, shared.privateUrl), newApplication()];
  const asker = await startServer(cleanup, "adapter", { tidings: tap.url, application });
  await asker.linked;
  tap.hold();
  const unconfirmed = socketCount(asker);
  tap.cut();
  await new Promise((resolve) => asker.events.once("linked", resolve));
  assert.equal(await unconfirmed, "error");
  for (const count of [1, 2]) {
    tap.hold();
    await connectClient(cleanup, await startServer(cleanup, "adapter", { tidings: shared.privateUrl, application }));
    const sockets = asker.io.fetchSockets();
    tap.release();
    assert.equal((await sockets).length, count);
  }
});

check("requests are complete or fail, from a cold start to the end of a node's outage", async (cleanup) => {
  const nodes = range(3).map(() => new Node(atExit, "", BACKPLANE));
  const start = (way) => nodes.slice(0, 2).map((node) => startServer(cleanup, way, { tidings: node.privateUrl, application: way }));
  const pairs = await Promise.all(WAYS.map((way) => Promise.all(start(way))));
  const forEachPair = (action) => Promise.all(pairs.map(action));
  await forEachPair(([a]) => assertRequestsFail(a));
  await formCluster(nodes);
  await forEachPair(async ([a, b]) => {
    await connectClient(cleanup, b);
    await until("a result", async () => (await socketCount(a)) !== "error");
    assert.equal((await a.io.fetchSockets()).length, 1);
  });
  // This server's first link is that to the second node.
  const standby = Object.assign(await startTap(cleanup, nodes[2].privateUrl), { isOpen: false });
  const [sender, mover] = await startPair(cleanup, "adapter", { urls: [nodes[0].privateUrl, [nodes[1].privateUrl, standby.url]] });
  (await connectClient(cleanup, mover)).client.on("question", (ack) => ack("answer"));
  standby.isOpen = true;
  await until("the second link", () => standby.fromNode.includes("synced"));
  await nodes[1].pause();
  const ask = () => sender.io.timeout(500).emitWithAck("question").catch(() => undefined);
  assert.deepEqual(await until("the server has moved", ask, 30_000), ["answer"]);
  await forEachPair(async ([a]) => {
    await assertRequestsFail(a);
    await until("the report", () => a.errors.some((it) => it.includes("lost their node")), 30_000);
    await assertRequestsFail(a);
  });
  nodes[1].child.kill("SIGCONT");
  await forEachPair(([a]) => until("the other server responds", async () => (await socketCount(a)) === 1, 30_000));
});

check("what is sent while the only node is down arrives afterwards, or is reported", async (cleanup) => {
  const node = await startNode(atExit, "", BACKPLANE);
  const [a, b] = await startPair(cleanup, "adapter", { urls: [node.privateUrl, node.privateUrl] });
  const [member, kicked] = [await connectClient(cleanup, b), await connectClient(cleanup, b)];
  const single = await startServer(cleanup, "server", { tidings: node.privateUrl, application: newApplication() });
  await roundTrip(single);
  await node.stop();
  await assertRequestsFail(a);
  assert.equal(await socketCount(single), 0);
  const job = await startServer(cleanup, "server", { tidings: node.privateUrl });
  job.io.emit("lost");
  await job.io.close();
  assert.match(job.errors.join(), /dropped 1 messages of a closed server/);
  a.io.in(kicked.socket.id).disconnectSockets();
  a.io.emit("queued");
  for (let nth = 0; nth < 20; nth += 1) a.io.to("nobody").emit("large", Buffer.alloc(1 << 20));
  await node.start();
  await node.waitUntilReady();
  await until("the report", () => a.errors.some((it) => it.includes("dropped 4 messages")));
  assert.deepEqual(await eventsUntilEnd(a, member), [["queued"]]);
  assert.equal(kicked.socket.connected, false);
});

for (const way of WAYS) {
  check(`${way}: io.close() sends what disconnect handlers emit`, async (cleanup) => {
    const [a, b] = await startPair(cleanup, way, { urls: [shared.privateUrl, shared.privateUrl] });
    const members = [];
    let closed;
    for (const namespace of ["/", "/chat"]) {
      const { socket } = await connectClient(cleanup, a, { namespace });
      socket.on("disconnect", async () => {
        socket.nsp.emit("left");
        socket.nsp.emit("remaining", (await socket.nsp.fetchSockets()).length);
        await closed;
        await assert.rejects(socket.nsp.timeout(1).fetchSockets());
        socket.nsp.emit("late");
      });
      members.push(await connectClient(cleanup, b, { namespace }));
    }
    closed = a.io.close();
    await Promise.all(members.map(({ client }) => once(client, "late")));
    for (const { received } of members) assert.deepEqual(received, [["left"], ["remaining", 1], ["late"]]);
  });

  check(`${way}: a job's emits arrive although it closes before its first link`, async (cleanup) => {
    const settings = { tidings: shared.privateUrl, application: newApplication() };
    const server = await startServer(cleanup, way, settings);
    const member = await connectClient(cleanup, server);
    const job = await startServer(cleanup, way, settings);
    job.io.socketsJoin("room");
    for (const nth of range(3000)) job.io.to("room").emit("number", nth);
    await job.io.close();
    await until("all events", () => member.received.length >= 3000);
    assert.deepEqual(member.received.map(([, nth]) => nth), range(3000));
  });
}

check("a burst far above cluster.queue is slowed down, not dropped", async (cleanup) => {
  const nodes = await startCluster(atExit, 2, 'cluster.queue = "1MiB"', BACKPLANE);
  const [a, b] = await startPair(cleanup, "server", { urls: nodes.map((node) => node.privateUrl) });
  const [member, relayed] = [await connectClient(cleanup, b), collect(b.io, "large")];
  for (const method of ["serverSideEmit", "emit"]) for (let nth = 0; nth < 100; nth += 1) a.io[method]("large", Buffer.alloc(100_000));
  await until("all messages", () => member.received.length === 100 && relayed.length === 100, 30_000);
});

// Loading a copy of the package blocks the event loop that all checks share.
await runChecks({ isSerial: true });
