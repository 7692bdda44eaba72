// What readers are told about a slot whose last copy is gone.
// needs: nodes=3
import assert from "node:assert/strict";
import { rmSync } from "node:fs";
import { check, runChecks } from "../../clients/lib/check.mjs";
import { connectClient } from "../../clients/lib/clients.mjs";
import { waitUntilReplicated } from "../../clients/lib/replication.mjs";
import { emitNote, startNodes, waitForDeadPeers } from "./support.mjs";

const CONFIG = `
  auth.mode = "session"
  channels.chat = { rooms = ["chat:{id}"], open = true, class = "recoverable", history = true }`;
const IDS = Array.from({ length: 48 }, (_, id) => String(id));

check("after two of three disks are lost, exactly the rooms that lack events say so", async (defer) => {
  const nodes = await startNodes(defer, CONFIG);
  const [node, ...lost] = nodes;
  await waitUntilReplicated(nodes);
  const session = await node.session("ann");
  await Promise.all(IDS.map((id) => emitNote(node, `chat:${id}`, "before")));
  await Promise.all(lost.map((it) => it.stop("SIGKILL")));
  await waitForDeadPeers(node, 2);
  for (const [, id] of (await node.run(["cluster", "status"])).stdout.matchAll(/\(id (\w+)\)/g)) {
    assert.equal((await node.run(["cluster", "forget", id])).code, 0);
  }
  for (const { home } of lost) rmSync(`${home}/data`, { recursive: true });
  await Promise.all(lost.map((it) => it.start()));
  await waitUntilReplicated(nodes);
  await Promise.all(IDS.map((id) => emitNote(node, `chat:${id}`, "after")));

  const socket = await connectClient(node, session);
  let damagedCount = 0;
  for (const id of IDS) {
    const { events, trimmed } = await node.api("GET", `/rooms/chat:${id}/history`);
    const { complete } = await socket.emitWithAck("subscribe:chat", { id }, { all: true });
    const isWhole = events.length === 2;
    assert.deepEqual({ id, trimmed, complete }, { id, trimmed: !isWhole, complete: isWhole });
    if (!isWhole) damagedCount++;
  }
  assert.ok(damagedCount > 0 && damagedCount < IDS.length, `${damagedCount} rooms lack events`);
});

await runChecks();
