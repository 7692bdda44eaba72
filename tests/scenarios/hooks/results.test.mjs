// Only a valid result with the event's id allows a connect or a subscription, and only if its actions succeed.
import assert from "node:assert/strict";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { connectClient, roomsOf, subscribe, tryLogin } from "../../clients/lib/clients.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { startNode } from "../../clients/lib/node.mjs";

const withResult = (fields) => (id) => [200, { results: [{ id, ...fields }] }];
const INVALID_EMIT = { do: [{ emit: { event: "note" } }] };

const SILENT_RESPONSES = {
  "an empty body": () => [200, ""],
  "status 204": () => [204, ""],
  null: () => [200, null],
  "an empty object": () => [200, {}],
  "an empty list": () => [200, []],
  "another id": (id) => [200, { results: [{ id: `${id}0` }] }],
};
const FAULTY_RESPONSES = {
  "a misspelt refuse": withResult({ refused: {} }),
  "refuse as a boolean": withResult({ refuse: true }),
  "refuse as a string": withResult({ refuse: "forbidden" }),
  "a refusal and an approval": (id) => [200, { results: [{ id, refuse: {} }, { id }] }],
  "an emit without a target": withResult(INVALID_EMIT),
  "a join of an invalid room": withResult({ do: [{ join: "x".repeat(5000) }] }),
};

/** Starts a node whose hook answers `event` with `hook.respond(id)`. */
async function startHook(defer, event) {
  const hook = { respond: withResult({}) };
  const url = await serveJson(defer, (_, body) => hook.respond(JSON.parse(body).events[0].id));
  hook.node = await startNode(defer, `
    channels.doc = { rooms = ["doc:{id}"], class = "live", open = true }
    hooks = [{ url = "${url}", events = ["${event}"], secret = "the secret of a hook in a test" }]`);
  hook.auth = await hook.node.session("ann");
  return hook;
}

/** Connects and subscribes. Returns `allowed`, or the code of the error. */
async function tryEvent({ node, auth }, event) {
  if (event === "connect") return (await tryLogin(node, auth)).replace("ann", "allowed").replace("!", "");
  const socket = await connectClient(node, auth);
  const result = await subscribe(socket, "doc", { id: "a" });
  assert.deepEqual(await roomsOf(node, socket), Array.isArray(result) ? ["doc:a"] : []);
  return Array.isArray(result) ? "allowed" : result;
}

for (const event of ["connect", "subscribe:doc", "snapshot:doc"]) {
  check(`${event} needs a valid result, and the log and doctor name a missing one`, async (defer) => {
    const hook = await startHook(defer, event);
    for (const [name, respond] of Object.entries({ ...SILENT_RESPONSES, ...FAULTY_RESPONSES })) {
      hook.respond = respond;
      assert.equal(await tryEvent(hook, event), "unavailable", name);
    }
    hook.respond = withResult({ refuse: { code: "closed" }, ...INVALID_EMIT });
    assert.equal(await tryEvent(hook, event), "closed");
    hook.respond = withResult({});
    assert.equal(await tryEvent(hook, event), "allowed");
    const cause = /no result with the event's id/;
    await until("the log has the cause", () => cause.test(hook.node.log));
    assert.match((await hook.node.run(["doctor"])).stdout.replaceAll(/\s+/g, " "), cause);
  });
}

check("a client's event needs no result, but gets an error if an action fails", async (defer) => {
  const hook = await startHook(defer, "say");
  const socket = await connectClient(hook.node, hook.auth);
  for (const [name, respond] of Object.entries(SILENT_RESPONSES)) {
    hook.respond = respond;
    assert.equal(await socket.emitWithAck("say"), undefined, name);
  }
  hook.respond = withResult({ ack: [{ ok: true }], ...INVALID_EMIT });
  assert.equal((await socket.emitWithAck("say")).error.code, "unavailable");
  socket.emit("say");
  assert.equal((await new Promise((resolve) => socket.once("error", resolve))).code, "unavailable");
});

check("a join in a snapshot's result takes effect", async (defer) => {
  const hook = await startHook(defer, "snapshot:doc");
  hook.respond = withResult({ do: [{ join: "readers" }] });
  const socket = await connectClient(hook.node, hook.auth);
  assert.deepEqual(await subscribe(socket, "doc", { id: "a" }), ["a"]);
  assert.deepEqual(await roomsOf(hook.node, socket), ["doc:a", "readers"]);
});

await runChecks();
