// The readers of docs/sse.md show a whole answer, or report that it is incomplete.
import assert from "node:assert/strict";
import { check, runChecks, until } from "../lib/check.mjs";
import { docExample } from "../lib/manual.mjs";
import { API_KEY, startNode } from "../lib/node.mjs";
import { Reader } from "./readers.mjs";
import { requestStream } from "./stream.mjs";

const SETTINGS = docExample("sse.md", "sse-settings");
const WAIT_TIMEOUT_MS = 40_000;

const createAnswer = (length) => [...Array.from({ length }, (_, index) => ["token", index]), ["done"]];

/** Starts a node with the default limit per address, and emits `events`. */
async function startWithEvents(defer, settings, events) {
  const node = await startNode(defer, settings, { env: { TIDINGS_LIMITS__CONNECTIONS_PER_MINUTE_PER_IP: undefined } });
  const body = events.map(([event, ...args]) => `${JSON.stringify({ room: "chat:tea", event, args })}\n`).join("");
  const headers = { authorization: `Bearer ${API_KEY}` };
  const response = await fetch(`${node.privateUrl}/api/v1/emit/stream`, { method: "POST", headers, body });
  assert.doesNotMatch(await response.text(), /"error"/);
  return { node, token: (await node.session("ann")).sessionID };
}

function startReaders(defer, { node, token }) {
  return Promise.all(["eventsource", "fetch-in-node", "httpx"].map(async (name) => {
    const reader = await new Reader(defer, name, token).listen();
    reader.start(node.url);
    return reader;
  }));
}

async function expectCalls(readers, expected) {
  for (const reader of readers) {
    await until(`${reader.name} has all calls`, () => reader.calls.length >= expected.length, WAIT_TIMEOUT_MS);
    assert.deepEqual(reader.calls, expected);
  }
}

check("10,000 tokens are shown whole after six reloads", async (defer) => {
  const answer = createAnswer(10_000);
  const { node, token } = await startWithEvents(defer, SETTINGS, answer);
  for (let load = 0; load < 6; load++) {
    const stream = await requestStream(defer, `${node.url}/events?subscribe=chat&chat.id=tea&chat.all=true&until=done`, token);
    assert.equal((await stream.waitFor("disconnect")).reason, "until");
  }
  await expectCalls(await startReaders(defer, { node, token }), [["reload"], ...answer]);
});

check("an answer without its start is reported", async (defer) => {
  const settings = SETTINGS.replace(/max_entries = \d+/, "max_entries = 5");
  for (const reader of await startReaders(defer, await startWithEvents(defer, settings, createAnswer(100)))) {
    await until(`${reader.name} is done`, () => reader.calls.at(-1)?.[0] === "done", WAIT_TIMEOUT_MS);
    assert.deepEqual(reader.calls.slice(0, 2), [["reload"], ["incomplete"]]);
  }
});

check("an answer without its end is reported", async (defer) => {
  const { node, token } = await startWithEvents(defer, SETTINGS, [["token", 0]]);
  const readers = await startReaders(defer, { node, token });
  await expectCalls(readers, [["reload"], ["token", 0]]);
  await node.api("DELETE", `/sessions/${token}`);
  await expectCalls(readers, [["reload"], ["token", 0], ["incomplete"]]);
});

await runChecks();
