// The readers of docs/sse.md show a whole answer, or report that it is incomplete.
// needs: cores=2, nodes=2
import assert from "node:assert/strict";
import { symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { openBrowser } from "../../browser/chromium.mjs";
import { startOldNode } from "../../clients/lib/age.mjs";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { API_KEY, atExit, createTempDir, startNode } from "../../clients/lib/node.mjs";
import { folder as packages } from "../../clients/link/installed.mjs";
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

const [FIRST, SECOND, DONE, INCOMPLETE] = [["token", "Good", 0], ["token", " day", 1], ["done", 2], ["incomplete"]];
/** What a reader shows at an old node. Each answer consists of the events among these calls. */
const OLD_NODE_CALLS = {
  whole: [FIRST, ["notice", "no part of the answer"], SECOND, DONE],
  "no-start": [INCOMPLETE, SECOND, DONE],
  gap: [FIRST, INCOMPLETE, DONE],
  unnumbered: [INCOMPLETE, ["token", 0], ["done"]],
  empty: [INCOMPLETE],
};
const PRIVATE_SETTINGS = SETTINGS.replace('["chat:{id}"]', '["chat:{user}:{id}"]');

// Aging would stall the requests of concurrent checks.
const oldIds = ["slow", ...Object.keys(OLD_NODE_CALLS)].map((user) => `${user}:tea`);
const oldNode = await startOldNode(atExit, PRIVATE_SETTINGS, oldIds);

check("at an old node, only the numbers prove an answer", async (defer) => {
  const node = oldNode;
  const emit = (user, [event, ...args]) => node.api("POST", "/emit", { room: `chat:${user}:tea`, event, args });
  const expectAnswer = async (user, calls) => {
    for (const call of calls) if (call !== INCOMPLETE) await emit(user, call);
    const readers = await startReaders(defer, { node, token: (await node.session(user)).sessionID });
    await expectCalls(readers, [["reload"], ...calls]);
    return readers;
  };
  // This answer pauses for longer than the readers of the empty one wait.
  const slowReaders = await expectAnswer("slow", [FIRST]);
  await Promise.all(Object.entries(OLD_NODE_CALLS).map(([user, calls]) => expectAnswer(user, calls)));
  await node.restart();
  for (const event of [SECOND, DONE]) await emit("slow", event);
  await expectCalls(slowReaders, [["reload"], FIRST, SECOND, DONE]);
});

check("a token that never reached the node is reported", async (defer) => {
  const readers = await startReaders(defer, await startWithEvents(defer, SETTINGS, [FIRST, DONE]));
  await expectCalls(readers, [["reload"], FIRST, INCOMPLETE, DONE]);
});

check("the backend numbers the events, and stores the first before it returns the id", async (defer) => {
  const node = await startNode(defer, PRIVATE_SETTINGS);
  const dir = createTempDir("backend-");
  symlinkSync(join(packages, "node_modules"), join(dir, "node_modules"));
  writeFileSync(join(dir, "backend.mjs"), docExample("sse.md", "sse-backend"));
  Object.assign(process.env, { TIDINGS_URL: node.privateUrl, TIDINGS_API_KEY: API_KEY });
  const { startAnswer } = await import(join(dir, "backend.mjs"));
  let produceToken;
  const id = await startAnswer("ann", [new Promise((resolve) => (produceToken = resolve))]);
  const read = async () => (await node.api("GET", `/rooms/chat:ann:${id}/history`)).events.map((it) => [it.event, ...it.args]);
  assert.deepEqual(await read(), [["token", "", 0]]);
  produceToken("Hello");
  await until("the answer ends", async () => (await read()).length === 3, WAIT_TIMEOUT_MS);
  assert.deepEqual(await read(), [["token", "", 0], ["token", "Hello", 1], DONE]);
  await assert.rejects(startAnswer("x".repeat(5000), []), { code: "invalid_params" });
});

for (const name of ["chromium", "fetch-in-chromium"]) {
  check(`${name} frees its connection in the back/forward cache, and resumes`, async (defer) => {
    const reader = await new Reader(defer, name).listen();
    const settings = SETTINGS.replace("https://app.example", reader.url);
    const { node, token } = await startWithEvents(defer, settings, [["token", "first"]]);
    Object.assign(reader, { nodeUrl: node.url, token });
    const { context, closeBrowser } = await openBrowser();
    defer(closeBrowser);
    const page = await context.newPage();
    await page.goto(reader.url);
    await expectCalls([reader], [["reload"], ["token", "first"]]);

    // The headless shell has no such cache, so the test sends its events, and holds back retries.
    await page.route("**/token", (route) => route.abort());
    await page.evaluate('dispatchEvent(new Event("pagehide"))');
    await until("the stream ends", async () => (await node.api("GET", "/sockets")).sockets.length === 0);
    await node.api("POST", "/emit", { room: "chat:tea", event: "token", data: "second" });
    await page.unroute("**/token");
    await page.evaluate('dispatchEvent(new Event("pageshow"))');
    await expectCalls([reader], [["reload"], ["token", "first"], ["token", "second"]]);
  });
}

await runChecks();
