// A library's emit, and the chat example's message, whose id the node knows with other content.
import assert from "node:assert/strict";
import { start } from "../../../docs/examples/chat/backend.mjs";
import { check, runChecks } from "../../clients/lib/check.mjs";
import { API_KEY, atExit, startNode } from "../../clients/lib/node.mjs";
import { API_BACKENDS, LANGUAGES, library } from "./backends.mjs";
import { CONFIG, errorOf, newRoom, note, startProxy, storedNotes } from "./support.mjs";

const node = await startNode(atExit, CONFIG);

for (const backend of API_BACKENDS) {
  check(`${backend.name}: an id of another event throws a conflict, without a retry`, async (defer) => {
    const [proxy, room] = [await startProxy(defer, node), newRoom()];
    const { id } = await backend.api(node.privateUrl).emit(note(room, 1));
    await assert.rejects(backend.api(proxy.url).emit(note(room, 2, { id })), { code: "conflict", status: 409, id });
    const { results } = await errorOf(backend.api(proxy.url).emitBatch([note(room, 3, { id }), note(room, 4)]));
    assert.deepEqual([results[0].code, results[1].kept, proxy.bodies.length], ["conflict", true, 2]);
    assert.deepEqual(await storedNotes(node, room), [1, 4]);
  });
}

for (const backend of LANGUAGES) {
  check(`${backend.name}: an emitter reports a conflict, without a retry`, async (defer) => {
    const room = newRoom();
    const { id } = await node.api("POST", "/emit", note(room, 1, { id: room }));
    const { url, bodies } = await startProxy(defer, node, ({ forward, body }) => forward(body.map((emit) => ({ ...emit, id }))));
    const emitter = backend.emitter(url);
    await emitter.emit(note(room, 2));
    const { dropped } = await emitter.flush();
    assert.deepEqual([dropped.map(({ reason }) => reason.includes("`id`")), bodies.length], [[true], 1]);
    assert.deepEqual(await storedNotes(node, room), [1]);
  });
}

check("the chat example acknowledges a message that it sent before a restart", async () => {
  const message = { id: "m-1", author: "ann", text: "Tea?" };
  await node.api("POST", "/emit", { id: "ann:m-1", room: "chat:tea", event: "message", data: { ...message, sentAt: 0 } });
  const hooks = {};
  start({ hooks, tidingsApi: new library.Api({ url: node.privateUrl, key: API_KEY }) });
  assert.deepEqual(await hooks.say("ann", message), { ack: [{ ok: true }] });
  assert.equal((await storedNotes(node, "chat:tea")).length, 1);
});

await runChecks();
