// Shared by the tests of server options: applications with their own path, and bare Engine.IO clients.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, request as httpRequest } from "node:http";
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";
import { io as createClient } from "socket.io-client";
import { until } from "../lib/check.mjs";
import { folder } from "./installed.mjs";

/** Loads a dependency of the installed package. */
export const requireInstalled = createRequire(`${folder}/package.json`);
export const { WebSocket, WebSocketServer } = requireInstalled("ws");

/** Longer than any check needs, and shorter than the default timeouts that the checks override. */
const CHECK_TIMEOUT_MS = 28_000;
/** Timeout for `until`. Within a check, the check's own timeout comes first. */
export const WAIT_TIMEOUT_MS = 60_000;

/** The messages of all process warnings so far. */
export const warnings = [];
process.removeAllListeners("warning");
process.on("warning", ({ message }) => warnings.push(message));

export const waitForWarning = (pattern) =>
  until(`a warning matches ${pattern}`, () => warnings.some((warning) => pattern.test(warning)), WAIT_TIMEOUT_MS);

/** Runs named checks concurrently, and exits with the outcome. */
export async function runChecks(checks, afterwards = () => {}) {
  const deadline = sleep(CHECK_TIMEOUT_MS).then(() => assert.fail("timed out"));
  const run = async ([name, check]) => {
    try {
      await Promise.race([check(), deadline]);
    } catch (error) {
      console.error(`${name}:`, error);
      process.exitCode = 1;
    }
  };
  await Promise.all(Object.entries(checks).map(run));
  afterwards();
  process.exit();
}

let applicationCount = 0;

/** Returns options that separate an application from all others on the node. */
export function uniqueApplication() {
  applicationCount += 1;
  return { application: `app-${applicationCount}`, path: `/app-${applicationCount}` };
}

export async function listen() {
  const http = createServer((_, response) => response.writeHead(404).end()).listen(0, "127.0.0.1");
  await once(http, "listening");
  return { http, origin: `http://127.0.0.1:${http.address().port}` };
}

/** One address at which clients reach an application. */
export class Endpoint {
  constructor(origin, path) {
    this.origin = origin;
    this.path = path;
  }

  url(query) {
    return `${this.origin}${this.path}/?${new URLSearchParams({ EIO: 4, transport: "polling", ...query })}`;
  }

  /** Makes a polling handshake, and returns its fields with the response. */
  async handshake(headers = {}) {
    const response = await fetch(this.url(), { headers });
    const text = await response.text();
    return { response, text, ...(response.ok && JSON.parse(text.split("\x1e")[0].slice(1))) };
  }

  /** Returns the status of a POST. */
  async post(sid, body) {
    return (await fetch(this.url({ sid }), { method: "POST", body })).status;
  }

  /** Sends the head of a POST and no body. Resolves with the status, or with 0 if the server hangs up. */
  postHead(sid, length) {
    return new Promise((resolve) => {
      const request = httpRequest(this.url({ sid }), { method: "POST", headers: { "content-length": length } });
      request.on("response", ({ statusCode }) => resolve(statusCode)).on("error", () => resolve(0));
      request.write("4");
    });
  }

  poll(sid) {
    return fetch(this.url({ sid }), { headers: { "accept-encoding": "gzip" } });
  }

  /** Opens a polling connection and joins the main namespace. Returns the `sid`. */
  async openPolling() {
    const { sid } = await this.handshake();
    await this.post(sid, "40");
    assert.match(await (await this.poll(sid)).text(), /^40/);
    return sid;
  }

  /** Opens a WebSocket, which records its `packets` and handshake `response`, and has a `closed` promise. */
  async openWebSocket(query) {
    const socket = new WebSocket(this.url({ transport: "websocket", ...query }));
    socket.packets = [];
    socket.on("message", (data) => socket.packets.push(String(data)));
    socket.on("upgrade", (response) => (socket.response = response));
    socket.closed = new Promise((resolve) => socket.once("close", resolve));
    await once(socket, "open");
    return socket;
  }

  /** Connects Socket.IO's client. */
  async connect(options, namespace = "/") {
    const client = createClient(this.origin + namespace, { path: this.path, forceNew: true, ...options });
    await once(client, "connect");
    return client;
  }
}

/**
 * Starts an application that echoes the event `echo`. `own` is its own port, and `endpoints` adds the `direct` one
 * at the node. Without a node, `Server` is Socket.IO's own.
 */
export async function startApplication(Server, node, options) {
  const { http, origin } = await listen();
  const all = { ...uniqueApplication(), tidings: node?.privateUrl, ...options };
  const io = new Server(http, all);
  io.on("connection", (socket) => socket.on("echo", (value, ack) => ack(value)));
  const own = new Endpoint(origin, all.path);
  if (!node) return { io, http, own, endpoints: [own] };
  await once(io.engine, "linked");
  const direct = new Endpoint(node.publicUrl, all.path);
  await until("the node serves the path", async () => (await fetch(direct.url({ transport: "none" }))).status !== 404, WAIT_TIMEOUT_MS);
  return { io, http, own, direct, endpoints: [own, direct] };
}
