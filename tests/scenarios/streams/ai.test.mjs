// @tidings/client/ai with the AI SDK's own Chat, which `useChat` wraps, and its mock model.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { registerHooks } from "node:module";
import { Chat } from "@ai-sdk/react";
import { convertToModelMessages, generateId, streamText, tool, toUIMessageStream } from "ai";
import { MockLanguageModelV4 } from "ai/test";
import { z } from "zod";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { roomsOf } from "../../clients/lib/clients.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { atExit, startNode } from "../../clients/lib/node.mjs";
import { folder } from "../../clients/link/installed.mjs";
import { apiOf, compactDeltas, CONFIG, openClient, TIMEOUT_MS } from "./support.mjs";

// The installed package gets its optional peer from the tests.
registerHooks({ resolve: (name, context, next) => next(name, name === "ai" ? { ...context, parentURL: import.meta.url } : context) });
const { TidingsChatTransport } = await import(`${folder}/node_modules/@tidings/client/dist/ai.js`);

const node = await startNode(atExit, CONFIG);
const api = apiOf(node);

const deltas = (type, id, ...texts) => texts.map((delta) => ({ type: `${type}-delta`, id, delta }));
const FINISH = { type: "finish", finishReason: { unified: "stop" }, usage: { inputTokens: {}, outputTokens: {} } };
const textOf = (chat) => chat.messages.map(({ parts }) => parts.map((it) => it.text ?? "").join("")).join("|");
const shows = (chat, text) => until(() => `${textOf(chat)} is ${text}`, () => textOf(chat) === text, TIMEOUT_MS);

/** The manual's routes for one user and one chat. `say` makes the model produce parts. */
async function startBackend(defer, { beforeStart } = {}) {
  const user = randomUUID();
  const backend = { saved: [] };
  let id, controller;
  const doStream = async ({ abortSignal }) => {
    backend.signal = abortSignal;
    return { stream: new ReadableStream({ start: (it) => void (controller = it) }) };
  };
  const url = await serveJson(defer, async ({ method, headers }, body) => {
    if (headers.authorization !== "secret") return [401, "log in"];
    if (method === "DELETE" && id) await api.stopStream(`answer:${user}:${id}`);
    if (method !== "POST") return method === "GET" && id ? [200, { id }] : [204, ""];
    await beforeStart?.();
    [id, controller] = [randomUUID(), undefined];
    const originalMessages = JSON.parse(body).messages;
    backend.room = `answer:${user}:${id}`;
    backend.stream = await api.startStream(backend.room, async (abortSignal) => {
      const tools = { add: tool({ inputSchema: z.object({ a: z.number() }), execute: ({ a }) => a + 1 }) };
      const messages = await convertToModelMessages(originalMessages);
      const { stream } = streamText({ model: new MockLanguageModelV4({ doStream }), messages, tools, abortSignal, onError() {} });
      const onEnd = ({ messages }) => (backend.saved = messages);
      return toUIMessageStream({ stream, originalMessages, generateMessageId: generateId, onEnd }).pipeThrough(compactDeltas());
    }, { onError() {} });
    return [200, { id }];
  });
  backend.say = async (...parts) => {
    await until("the model is called", () => controller, TIMEOUT_MS);
    for (const part of parts) controller.enqueue(part);
    if (parts.includes(FINISH)) controller.close();
  };
  backend.openTab = (messages = [], headers = async () => ({ authorization: "secret" })) => {
    const [client, ends] = [openClient(defer, node, user), []];
    const transport = new TidingsChatTransport({ client, channel: "answer", api: url, headers });
    return { client, transport, ends, chat: new Chat({ id: "chat", transport, messages: structuredClone(messages), onFinish: (it) => ends.push(it) }) };
  };
  return backend;
}

check("a resumed tab ends with the same messages as the first and the backend", async (defer) => {
  const backend = await startBackend(defer);
  const first = backend.openTab();
  await first.chat.resumeStream();
  assert.deepEqual([first.chat.status, first.chat.messages], ["ready", []]);
  const sent = first.chat.sendMessage({ text: "Q" });
  await backend.say({ type: "reasoning-start", id: "0" }, ...deltas("reasoning", "0", "a", "b"), { type: "text-start", id: "0" }, ...deltas("text", "0", "c", "d"));
  await shows(first.chat, "Q|abcd");
  // One page was rendered with the partial answer, and one without.
  const tabs = [backend.openTab(first.chat.messages), backend.openTab(first.chat.messages.slice(0, 1))];
  const resumed = tabs.map(({ chat }) => chat.resumeStream());
  await shows(tabs[1].chat, "Q|abcd");
  await backend.say(...deltas("reasoning", "0", "x"), ...deltas("text", "0", "e", "f"), { type: "reasoning-end", id: "0" }, { type: "text-end", id: "0" });
  await backend.say({ type: "tool-call", toolCallId: "1", toolName: "add", input: '{"a":1}' }, FINISH);
  await Promise.all([sent, ...resumed]);
  assert.deepEqual([textOf(first.chat), first.chat.lastMessage.parts.at(-1).output], ["Q|abxcdef", 2]);
  for (const { chat } of [first, ...tabs]) assert.equal(JSON.stringify([chat.status, chat.messages]), JSON.stringify(["ready", backend.saved]));
  const chunks = (await api.history(backend.room)).events.flatMap(({ args }) => args[1] ?? []);
  assert.deepEqual(chunks.filter((it) => typeof it === "string"), ["b", "d", "f"]);
});

check("the hook's stop only stops reading, and the transport's stops the model and all tabs", async (defer) => {
  const backend = await startBackend(defer);
  const first = backend.openTab();
  void first.chat.sendMessage({ text: "Q" });
  await backend.say({ type: "text-start", id: "0" }, ...deltas("text", "0", "a"));
  await shows(first.chat, "Q|a");
  await first.chat.stop();
  await until("it has left the room", async () => (await roomsOf(node, first.client.socket)).length === 0, TIMEOUT_MS);
  await backend.say(...deltas("text", "0", "b"));
  const second = backend.openTab(first.chat.messages);
  const resumed = [first, second].map(({ chat }) => chat.resumeStream());
  for (const { chat } of [first, second]) await shows(chat, "Q|ab");
  // This replaces the resumption that is running.
  resumed.push(first.chat.resumeStream());
  await resumed[0];
  await until("it reads again", () => first.chat.status === "streaming", TIMEOUT_MS);
  await assert.rejects(backend.openTab([], {}).transport.stop("chat"), /log in/);
  await second.transport.stop("chat");
  await Promise.all(resumed);
  for (const { chat, ends } of [first, second]) assert.deepEqual([chat.status, textOf(chat), ends.at(-1).isAbort], ["ready", "Q|ab", true]);
  assert.deepEqual([await backend.stream.ended, backend.signal.aborted], ["stopped", true]);
  await until("the backend has saved the partial answer", () => textOf({ messages: backend.saved }) === "Q|ab", TIMEOUT_MS);
});

check("a stop waits for the request that starts the answer", async (defer) => {
  let stopped;
  const backend = await startBackend(defer, {
    async beforeStart() {
      stopped = tab.transport.stop("chat");
      // A stop that did not wait would arrive during this request.
      await tab.transport.reconnectToStream({ chatId: "chat" });
    },
  });
  const tab = backend.openTab();
  await tab.chat.sendMessage({ text: "Q" });
  await stopped;
  assert.deepEqual([tab.chat.status, await backend.stream.ended], ["ready", "stopped"]);
});

check("errors of the model and of the stream reach the chat", async (defer) => {
  const backend = await startBackend(defer);
  const { chat } = backend.openTab();
  const sent = chat.sendMessage({ text: "Q" });
  await backend.say({ type: "error", error: new Error("overloaded") }, FINISH);
  await sent;
  assert.equal(chat.status, "error");
  await backend.stream.ended;
  await api.deleteHistory(backend.room);
  await api.emit({ room: backend.room, event: "end", data: { outcome: "failed" } });
  await chat.resumeStream();
  assert.deepEqual([chat.status, chat.error.code], ["error", "failed"]);
});

await runChecks();
