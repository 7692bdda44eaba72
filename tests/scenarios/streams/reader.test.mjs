// `readStream` with streams that are written over HTTP, and with a node that is out of reach.
// needs: nodes=2
import assert from "node:assert/strict";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { roomsOf } from "../../clients/lib/clients.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { API_KEY, atExit, startNode } from "../../clients/lib/node.mjs";
import { hs256 } from "../../clients/lib/tokens.mjs";
import { PYTHON } from "../backend-libraries/backends.mjs";
import { run } from "../backend-libraries/support.mjs";
import { apiOf, CONFIG, newAnswer, openClient, read, TIMEOUT_MS } from "./support.mjs";

const node = await startNode(atExit, CONFIG);
const api = apiOf(node);
const emit = (room, event, ...args) => api.emit({ room, event, args });

check("an outage of the node does not make a writer count as gone", async (defer) => {
  const paused = await startNode(defer, CONFIG);
  const [{ user, id, room }, unwritten, gate] = [newAnswer(), newAnswer(), Promise.withResolvers()];
  const reader = read(openClient(defer, paused, user), id);
  const { ended } = await apiOf(paused).startStream(room, async function* () {
    yield "a";
    yield await gate.promise;
  });
  await reader.has(1);
  await paused.pause();
  // This takes as long as a reader waits for a writer.
  assert.equal(await read(openClient(defer, node, user), unwritten.id).ended, "not_found");
  paused.child.kill("SIGCONT");
  gate.resolve("b");
  assert.deepEqual([await reader.ended, reader.chunks, await ended], ["finished", ["a", "b"], "finished"]);
});

check("the manual's events make a stream", async (defer) => {
  await node.api("POST", "/emit/batch", JSON.parse(docExample("streams.md", "stream-events")));
  const reader = read(openClient(defer, node, "ann"), "1");
  assert.deepEqual([await reader.ended, reader.chunks], ["finished", ["Hello", ", ", "world"]]);
});

check("the manual's Python writes a stream, and another process stops one", async (defer) => {
  const [{ user, id, room }, stopped] = [newAnswer(), newAnswer()];
  const script = `${docExample("streams.md", "stream-python")}
import asyncio, tidings
async def generate(prompt):
    yield prompt
asyncio.run(write_answer("${room}", "a"))
tidings.Api().stop_stream("${stopped.room}")
asyncio.run(write_answer("${stopped.room}", "a"))
asyncio.run(api.stop_stream("${room}"))`;
  const { stdout } = await run(PYTHON, ["-c", script], { env: { TIDINGS_URL: node.privateUrl, TIDINGS_API_KEY: API_KEY } });
  const reader = read(openClient(defer, node, user), id);
  assert.deepEqual([await reader.ended, reader.chunks, stdout], ["finished", ["a"], "stopped\n"]);
  assert.deepEqual((await api.history(room)).events.at(-1).args, [{ outcome: "stopped" }]);
  assert.deepEqual((await api.history("answer:~:~")).events.flatMap((it) => it.except), [stopped.room, room]);
});

for (const [name, events, code, chunks] of [
  ["a repeat is skipped", [["chunks", 0, [1, 2]], ["typing", 0], ["chunks", 1, [2, 3]], ["end", { outcome: "finished", count: 3 }]], "finished", [1, 2, 3]],
  ["a gap is an error", [["chunks", 0, [1]], ["chunks", 2, [3]], ["end", { outcome: "finished", count: 3 }]], "incomplete", [1]],
  ["a missing tail is an error", [["chunks", 0, [1]], ["end", { outcome: "finished", count: 2 }]], "incomplete", [1]],
  ["text in place of a list is an error", [["chunks", 0, "ab"]], "invalid_stream", []],
  ["an end without a count is an error", [["chunks", 0, [1]], ["end", { outcome: "finished" }]], "invalid_stream", [1]],
]) {
  check(name, async (defer) => {
    const { user, id, room } = newAnswer();
    for (const event of events) await emit(room, ...event);
    const reader = read(openClient(defer, node, user), id);
    assert.deepEqual([await reader.ended, reader.chunks], [code, chunks]);
  });
}

check("a reset repeats nothing, and a trimmed start fails only new readers", async (defer) => {
  let logins = 0;
  // Changed claims make the subscription start over.
  const client = openClient(defer, node, "reset", { getToken: () => hs256({ sub: "reset", login: logins++ }).token });
  const reader = read(client, "a", "short");
  for (const index of [0, 1, 2]) await emit("short:a", "chunks", index, [index]);
  await reader.has(3);
  client.socket.disconnect();
  await emit("short:a", "chunks", 3, [3, 4]);
  await until("the room is trimmed", async () => (await api.history("short:a")).events.length === 3, TIMEOUT_MS);
  client.socket.connect();
  await reader.has(5);
  await emit("short:a", "end", { outcome: "finished", count: 5 });
  assert.deepEqual([await reader.ended, reader.chunks], ["finished", [0, 1, 2, 3, 4]]);
  assert.equal(await read(client, "a", "short").ended, "incomplete");
});

check("a stream does not continue with that of another user", async (defer) => {
  const [first, second] = [newAnswer(), newAnswer()];
  let { user } = first;
  await emit(first.room, "chunks", 0, ["mine"]);
  await emit(`answer:${second.user}:${first.id}`, "chunks", 0, ["their", "text"]);
  const client = openClient(defer, node, user, { getToken: () => hs256({ sub: user }).token });
  const reader = read(client, first.id);
  await reader.has(1);
  ({ user } = second);
  client.socket.disconnect().connect();
  assert.deepEqual([await reader.ended, reader.chunks], ["user_changed", ["mine"]]);
});

for (const [code, end] of Object.entries({
  removed: ({ room, user }) => api.leave(room, { users: [user] }),
  logged_out: ({ user }) => api.logOutUser(user),
  closed: (_, client) => client.close(),
})) {
  check(`a reader learns that it is ${code}`, async (defer) => {
    const answer = newAnswer();
    const client = openClient(defer, node, answer.user);
    const reader = read(client, answer.id);
    await emit(answer.room, "chunks", 0, ["a"]);
    await reader.has(1);
    await end(answer, client);
    assert.equal(await reader.ended, code);
  });
}

check("refusals are errors, and a cancelled stream leaves its room", async (defer) => {
  const { user, id } = newAnswer();
  const client = openClient(defer, node, user);
  assert.equal(await read(client, id, "other").ended, "unknown_event");
  await assert.rejects(client.readStream("answer", { ids: ["a", "b"] }).getReader().read(), { name: "StreamError", code: "invalid_params" });
  const reader = client.readStream("answer", { id }).getReader();
  const pending = reader.read();
  await until("it has joined", async () => String(await roomsOf(node, client.socket)).endsWith(id), TIMEOUT_MS);
  await reader.cancel();
  assert.equal((await pending).done, true);
  await until("it has left", async () => (await roomsOf(node, client.socket)).length === 0, TIMEOUT_MS);
});

await runChecks();
