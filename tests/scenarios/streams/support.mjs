// Writers in processes of their own, and readers that record what they get.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { until } from "../../clients/lib/check.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { API_KEY, spawnChild } from "../../clients/lib/node.mjs";
import { hs256, JWT_CONFIG } from "../../clients/lib/tokens.mjs";
import { folder, installed } from "../../clients/link/installed.mjs";
import { PYTHON } from "../backend-libraries/backends.mjs";

export const { connect } = await import(`${folder}/node_modules/@tidings/client/dist/index.js`);
export const { Api, compactDeltas } = await installed("emitter", "api");

export const TIMEOUT_MS = 60_000;
export const CONFIG = `http.origins = ["*"]
${docExample("streams.md", "stream-settings")}
[channels.short]
rooms = ["short:{id}"]
open = true
class = "recoverable"
history = true
max_entries = 3
[channels.named]
rooms = ["named:{id}:answer"]
open = true
class = "recoverable"
${JWT_CONFIG}`;

const pathOf = (relative) => fileURLToPath(new URL(relative, import.meta.url));
export const WRITERS = {
  JavaScript: [process.execPath, pathOf("writer.mjs")],
  Python: [PYTHON, pathOf("writer.py"), "blocking"],
  asyncio: [PYTHON, pathOf("writer.py"), "asyncio"],
};

export const tokens = (count) => Array.from({ length: count }, (_, number) => `${number} `.padStart(5));
export const apiOf = (...nodes) => new Api({ url: nodes.map((it) => it.privateUrl), key: API_KEY });

/** Returns the names of a new stream of a new user. */
export function newAnswer() {
  const [user, id] = [randomUUID().slice(0, 8), randomUUID()];
  return { user, id, room: `answer:${user}:${id}` };
}

/**
 * Each step is one of `["tokens", [from, to], intervalMs]`, `["chunks", list]`, `["print", text]`, `["fail"]`, `["hang"]`,
 * and `["gate"]`, which waits for `proceed`.
 */
export function startWriter(defer, language, url, room, ...steps) {
  const [program, ...args] = WRITERS[language];
  const env = { ...process.env, TIDINGS_URL: String(url), TIDINGS_API_KEY: API_KEY };
  const child = spawnChild(program, [...args, room, JSON.stringify(steps)], { env, stdio: ["pipe", "pipe", "inherit"] });
  const [lines, closed] = [[], once(child, "close")];
  createInterface(child.stdout).on("line", (line) => lines.push(line));
  defer(() => child.kill("SIGKILL"));
  return {
    child,
    lines,
    proceed: () => child.stdin.write("\n"),
    printed: (line, timeoutMs = TIMEOUT_MS) => until(() => `the writer prints ${line}, not ${lines}`, () => lines.includes(line), timeoutMs),
    async endsWith(...expected) {
      assert.deepEqual(await closed, [0, null]);
      assert.deepEqual(lines.slice(-expected.length), expected);
    },
  };
}

export function openClient(defer, { url }, user, options) {
  const client = connect(url, { getToken: () => hs256({ sub: user }).token, transports: ["websocket"], onError() {}, ...options });
  defer(client.close);
  return client;
}

/** `ended` resolves to `finished`, or to the error's code. */
export function read(client, id, channel = "answer") {
  const chunks = [];
  const piped = client.readStream(channel, { id }).pipeTo(new WritableStream({ write: (chunk) => void chunks.push(chunk) }));
  const has = (count) => until(() => `${count} chunks, not ${chunks.length}`, () => chunks.length >= count, TIMEOUT_MS);
  return { chunks, has, ended: piped.then(() => "finished", ({ code }) => code) };
}
