// Every library sends numbered events while three nodes are killed in turn.
// needs: nodes=3
import assert from "node:assert/strict";
import { sleep, until } from "../../clients/lib/check.mjs";
import { connectClient, subscribe } from "../../clients/lib/clients.mjs";
import { atExit, startCluster } from "../../clients/lib/node.mjs";
import { startTap } from "../../clients/adapter/support.mjs";
import { API_BACKENDS, LANGUAGES } from "./backends.mjs";
import { CONFIG, note } from "./support.mjs";

const TIMEOUT_MS = 60_000;
const nodes = await startCluster(atExit, 3, `cluster.require_quorum = true\n${CONFIG}`, { hasFixedPorts: true });
const urls = nodes.map((node) => node.privateUrl);

const senders = [
  // With the short timeout, some calls fail.
  ...API_BACKENDS.flatMap((backend) => [undefined, 500].map((timeout) => ({ name: `${backend.name} Api`, api: backend.api(urls, { timeout }) }))),
  ...LANGUAGES.map((backend) => ({ name: `${backend.name} Emitter`, emitter: backend.emitter(urls) })),
].map((sender, id) => ({ ...sender, id, kept: [], unknown: [], received: [] }));

const tap = await startTap(atExit, nodes[2].url);
const socket = await connectClient({ url: tap.url, defer: atExit }, await nodes[0].session("ann"), { reconnection: true, reconnectionDelay: 100 });
for (const { id } of senders) await subscribe(socket, "chat", { id });
socket.on("note", ([id, number]) => senders[id].received.push(number));
socket.on("connect", () => assert.ok(socket.recovered));

let isSending = true;
const sending = senders.map(async ({ id, api, emitter, kept, unknown }) => {
  for (let number = 0; isSending; number++, await sleep(50)) {
    try {
      const response = await (api ?? emitter).emit(note(`chat:${id}`, [id, number]));
      (emitter || response.kept ? kept : unknown).push(number);
    } catch (error) {
      assert.equal(error.name, "ApiError", error);
      if (error.maybeApplied) unknown.push(number);
    }
  }
  if (emitter) assert.deepEqual((await emitter.flush()).dropped, []);
});

function waitForProgress() {
  const goals = senders.map(({ kept }) => kept.length + 5);
  return until("new events of every sender arrive", () => senders.every(({ id, received }) => received.length >= goals[id]), TIMEOUT_MS);
}

for (const [index, node] of nodes.entries()) {
  await waitForProgress();
  await node.stop("SIGKILL");
  tap.target = nodes[(index + 1) % 3].url;
  tap.cut();
  await waitForProgress();
  if (index === 2) break;
  await (await node.start()).waitUntilReady();
  for (const it of nodes) {
    await it.waitForPeers(2);
    await until("all slots have their copies", async () => (await it.metric("history_under_copied_slots")) === 0, TIMEOUT_MS, 200);
  }
}
isSending = false;
await Promise.all(sending);

for (const { name, kept, unknown, received } of senders) {
  await until(`the last event of ${name} arrives`, () => received.includes(kept.at(-1)), TIMEOUT_MS);
  assert.equal(new Set(received).size, received.length, `${name} repeated an event`);
  assert.deepEqual(received.filter((number) => !unknown.includes(number)), kept, name);
  console.log(`${name}: ${kept.length} kept, ${unknown.length} reported as unknown`);
}
process.exit(0);
