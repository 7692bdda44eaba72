// A node that resumes must not run the calls that `Api` or `Emitter` has given up, because they could undo later ones.
import assert from "node:assert/strict";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, roomsOf } from "../../clients/lib/clients.mjs";
import { startNode } from "../../clients/lib/node.mjs";
import { API_BACKENDS, LANGUAGES } from "./backends.mjs";
import { CONFIG, note } from "./support.mjs";

check("abandoned calls are skipped, on used and new connections", async (defer) => {
  const node = await startNode(defer, CONFIG);
  const socket = await connectClient(node, await node.session("ann"));
  const apis = API_BACKENDS.map((backend) => backend.api(node.privateUrl, { timeout: 4000 }));
  await Promise.all(apis.map((api) => api.presence("a")));
  await node.pause();
  const calls = apis.flatMap((api) => [api.join("stale", { users: ["ann"] }), api.createSession({ userId: "bob", sessionID: "stale" }), api.logOutUser("ann")]);
  await Promise.all(calls.map((call) => assert.rejects(call, { code: "no_response" })));
  node.child.kill("SIGCONT");

  // This takes as long as the abandoned logouts would.
  await node.api("DELETE", "/users/other/sessions");
  await node.emit(socket.id, "still here");
  await until("the client is still connected", () => socket.notes.length > 0);
  assert.deepEqual(await roomsOf(node, socket), []);
  await assert.rejects(apis[0].getSession("stale"), { code: "not_found" });
});

check("abandoned emits are skipped", async (defer) => {
  const node = await startNode(defer, CONFIG);
  const socket = await connectClient(node, await node.session("ann"));
  const apis = API_BACKENDS.map((backend) => backend.api(node.privateUrl, { timeout: 4000 }));
  const emitters = LANGUAGES.map((backend) => backend.emitter(node.privateUrl, { patience: 4000 }));
  await Promise.all(apis.map((api) => api.presence("a")));
  await node.pause();
  const calls = apis.flatMap((api) => [api.emit(note(socket.id, "Api")), api.emitBatch([note(socket.id, "batch")])]);
  await Promise.all([
    ...calls.map((call) => assert.rejects(call, { code: "no_response" })),
    ...emitters.map(async (emitter) => {
      await emitter.emit(note(socket.id, "Emitter"));
      assert.equal((await emitter.flush()).dropped.length, 1);
    }),
  ]);
  node.child.kill("SIGCONT");

  // A logout takes longer than the abandoned emits would.
  await node.api("DELETE", "/users/other/sessions");
  await node.emit(socket.id, "current");
  await until("the current event arrives", () => socket.notes.includes("current"));
  assert.deepEqual(socket.notes, ["current"]);
});

await runChecks();
