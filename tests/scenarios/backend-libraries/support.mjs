// Settings, a faulty proxy and other helpers of the libraries' tests.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { text } from "node:stream/consumers";
import { newHost, PORTS } from "../../clients/lib/addresses.mjs";
import { until } from "../../clients/lib/check.mjs";
import { serveJson } from "../../clients/lib/json-server.mjs";
import { spawnChild } from "../../clients/lib/node.mjs";

export const CONFIG = `
  auth.mode = "session"
  [channels.chat]
  rooms = ["chat:{id}"]
  open = true
  class = "recoverable"
  max_entries = 100000
`;

export const CLOSED_URL = `http://${newHost()}:${PORTS.private}`;
export const newRoom = () => `chat:${randomUUID()}`;
export const note = (room, data, fields) => ({ room, event: "note", data, ...fields });
export const errorOf = (call) => call.then((value) => assert.fail(`the call returned ${JSON.stringify(value)}`), (error) => error);

export async function storedNotes(node, room) {
  return (await node.api("GET", `/rooms/${room}/history`)).events.map(({ args }) => args[0]);
}

/** Runs a program that must succeed, and returns its output. */
export async function run(program, args, options) {
  const child = spawnChild(program, args, options);
  const [[code], stdout, stderr] = await Promise.all([once(child, "close"), text(child.stdout), text(child.stderr)]);
  assert.equal(code, 0, stdout + stderr);
  return { stdout, stderr };
}

/** Forwards to a node's API. Each of `faults` handles one request, and the last one all the rest. */
export async function startProxy(defer, node, ...faults) {
  const bodies = [];
  const url = await serveJson(defer, (request, content) => {
    const body = content ? JSON.parse(content) : undefined;
    const forward = async (sent = body) => {
      const response = await node.request(request.method, request.url, sent);
      return [response.status, await response.text()];
    };
    // JavaScript's `Api` closes its idle connections with these requests.
    if (request.url === "/health/live") return forward();
    const fault = faults[bodies.length] ?? faults.at(-1) ?? pass;
    bodies.push(body);
    return fault({ forward, request, body });
  });
  return { url, bodies };
}

/**
 * Plays a balancer whose first node is cut off after `poolSize` concurrent requests. Their connections stay with that
 * node, which responds with `fault` and `Connection: close`. New connections reach a healthy node.
 */
export async function startBalancer(defer, node, poolSize, fault) {
  const pooled = new Set();
  const balancer = { faultCount: 0 };
  const { url } = await startProxy(defer, node, async (exchange) => {
    const { socket } = exchange.request;
    socket.server.keepAliveTimeout = 0;
    // On a busy machine, one of the reads that fill the pool can time out and be retried on another of its connections.
    if (pooled.has(socket) && exchange.request.method !== "GET") {
      balancer.faultCount++;
      const [status, body, headers] = await fault(exchange);
      return [status, body, { ...headers, connection: "close" }];
    }
    if (pooled.size < poolSize) pooled.add(socket);
    await until("the pool is full", () => pooled.size === poolSize);
    // Without this hint, `fetch` closes a connection that a busy machine leaves idle for 4 s.
    return [...(await exchange.forward()), { connection: "keep-alive", "keep-alive": "timeout=600" }];
  });
  return Object.assign(balancer, { url });
}

export const pass = ({ forward }) => forward();
export const hang = () => new Promise(() => {});
export const loseResponse = ({ forward, request }) => forward().finally(() => request.socket.destroy());
/** Source: `node_draining` and `unavailable` in daemon/src/http/private/error.rs. */
export const refuse = (code) => () => [503, { error: { code, message: code } }, { "retry-after": "1" }];
