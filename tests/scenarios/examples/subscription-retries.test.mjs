// The manual's Socket.IO clients, against a server that refuses their first subscription for a while.
// A new example that subscribes is found by its code.
import assert from "node:assert/strict";
import { once } from "node:events";
import { readdirSync, readFileSync } from "node:fs";
import { createServer } from "node:http";
import { Server } from "socket.io";
import { io } from "socket.io-client";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { docExample } from "../../clients/lib/manual.mjs";
import { spawnChild } from "../../clients/lib/node.mjs";
import { findTool } from "../../clients/lib/tools.mjs";

/** @typedef {(cleanup: () => void) => void} Defer */

const ROOT = new URL("../../../", import.meta.url);
const AsyncFunction = (async () => {}).constructor;
const { keepSubscribed } = await import(`data:text/javascript,${encodeURIComponent(docExample("WEBSOCKET_API.md", "keep-subscribed"))}`);
const ERRORS = [
  { code: "unavailable", message: "try later" },
  { code: "rate_limited", message: "too many events", retryAfter: 1 },
];

/** Runs a module or a page's script, with stand-ins for its surroundings. @type {typeof runPython} */
async function runJavaScript(defer, code, url) {
  const ignore = () => {};
  const elements = ["login", "user", "state", "trades"].map((id) => [id, { replaceChildren: ignore }]);
  const scope = {
    io() {
      const socket = io(url, { forceNew: true });
      defer(() => socket.off().close());
      return socket;
    },
    ...Object.fromEntries(elements),
    NODE: url,
    keepSubscribed,
    addEventListener: ignore,
    console: { log: ignore, error: ignore, clear: ignore },
    fetch: async () => new Response("a token"),
    localStorage: {},
  };
  const script = (code.match(/<script type="module">([^]*)<\/script>/)?.[1] ?? code).replaceAll(/^ *import .*/gm, "");
  await new AsyncFunction(...Object.keys(scope), `{${script}}`)(...Object.values(scope));
}

/** @param {Defer} defer @param {string} code @param {string} url @returns {Promise<void>} */
async function runPython(defer, code, url) {
  const env = { ...process.env, GATEWAY: url, SESSION_ID: "a session" };
  const child = spawnChild(findTool("venv/bin/python"), ["-c", code], { env, stdio: ["ignore", "ignore", "inherit"] });
  defer(() => child.kill());
  await once(child, "spawn");
}

/** @param {Defer} defer @param {string} language @param {string} code */
async function assertRetries(defer, language, code) {
  const http = createServer();
  const server = new Server(http);
  defer(() => server.close());
  const requests = [];
  server.on("connection", (socket) => {
    socket.onAny((...request) => {
      const acknowledge = request.pop();
      const error = ERRORS[requests.push(request) - 1];
      acknowledge(error ? { ok: false, error } : { ok: true, joined: [], rejected: [] });
    });
  });
  await once(http.listen(0, "127.0.0.1"), "listening");
  const run = language === "python" ? runPython : runJavaScript;
  await run(defer, code, `http://127.0.0.1:${http.address().port}`);
  await until("the client has retried after each error", () => requests.length > ERRORS.length, 40_000);
  assert.deepEqual(requests.slice(1, ERRORS.length + 1), ERRORS.map(() => requests[0]));
}

const manual = readdirSync(new URL("docs", ROOT)).filter((name) => name.endsWith(".md"));
for (const page of ["README.md", "docs/examples/README.md", "docs/examples/login-page.md", ...manual.map((name) => `docs/${name}`)]) {
  const blocks = readFileSync(new URL(page, ROOT), "utf8").matchAll(/^```(\w+) ?(.*)\n([^]*?)^```/gm);
  for (const [, language, name, code] of blocks) {
    // The subscriptions of `errors` are invalid on purpose, and `keep-subscribed` only defines `keepSubscribed`.
    const subscribes = /\.(emit|emitWithAck|call)\(f?["'`]subscribe:|keepSubscribed\(/.test(code);
    const when = subscribes && !["test=errors", "test=keep-subscribed"].includes(name);
    check(`${page}, ${name}`, (defer) => assertRetries(defer, language, code), { when });
  }
}

await runChecks();
