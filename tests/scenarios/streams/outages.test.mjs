// Streams through long silences of their writers and nodes.
// needs: long, nodes=3
import assert from "node:assert/strict";
import { check, runChecks, sleep } from "../../clients/lib/check.mjs";
import { startCluster, startNode } from "../../clients/lib/node.mjs";
import { CONFIG, newAnswer, openClient, read, startWriter, tokens, WRITERS } from "./support.mjs";

const GATED = [["tokens", [0, 1]], ["gate"], ["tokens", [1, 1000], 5]];

/** Starts a stream in each library. Its reader uses the last node. */
function startAll(defer, nodes, steps) {
  return Promise.all(Object.keys(WRITERS).map(async (language) => {
    const { user, id, room } = newAnswer();
    const writer = startWriter(defer, language, nodes.map((it) => it.privateUrl), room, ["print", "started"], ...steps);
    await writer.printed("started");
    const reader = read(openClient(defer, nodes.at(-1), user), id);
    await reader.has(1);
    return { writer, reader };
  }));
}

async function assertFinish(streams) {
  for (const { reader } of streams) assert.deepEqual([await reader.ended, reader.chunks], ["finished", tokens(1000)]);
}

const proceed = (streams) => streams.forEach(({ writer }) => writer.proceed());

check("a writer may be silent for minutes", async (defer) => {
  const streams = await startAll(defer, [await startNode(defer, CONFIG)], GATED);
  await sleep(150_000);
  proceed(streams);
  await assertFinish(streams);
});

check("a stream outlasts half a minute without its only node", async (defer) => {
  const node = await startNode(defer, CONFIG, { hasFixedPorts: true });
  const streams = await startAll(defer, [node], GATED);
  await node.stop("SIGKILL");
  proceed(streams);
  await sleep(30_000);
  await node.start();
  await assertFinish(streams);
});

check("a writer leaves a hung node before its readers give up", async (defer) => {
  const nodes = await startCluster(defer, 3, CONFIG);
  const streams = await startAll(defer, nodes, GATED);
  await nodes[0].pause();
  await sleep(25_000);
  proceed(streams);
  await assertFinish(streams);
});

check("a writer fails after a minute without a node, and has then abandoned its stream", async (defer) => {
  const node = await startNode(defer, CONFIG, { hasFixedPorts: true });
  const streams = await startAll(defer, [node], [["tokens", [0, 1]], ["hang"]]);
  await node.stop("SIGKILL");
  for (const { writer } of streams) await writer.printed("connection_failed", 90_000);
  await node.start();
  for (const { reader } of streams) assert.equal(await reader.ended, "abandoned");
});

await runChecks({ deadlineMs: 300_000 });
