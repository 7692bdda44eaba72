// Settings, a faulty proxy and other helpers of the libraries' tests.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { text } from "node:stream/consumers";
import { newHost, PORTS } from "../lib/addresses.mjs";
import { serveJson } from "../lib/json-server.mjs";
import { spawnChild } from "../lib/node.mjs";

export const CONFIG = `
  auth.mode = "session"
  [channels.chat]
  rooms = ["chat:{id}"]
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
    const fault = faults[bodies.length] ?? faults.at(-1) ?? pass;
    bodies.push(body);
    return fault({ forward, request, body });
  });
  return { url, bodies };
}

export const pass = ({ forward }) => forward();
export const hang = () => new Promise(() => {});
export const loseResponse = ({ forward, request }) => forward().finally(() => request.socket.destroy());
/** Source: `node_draining` and `unavailable` in daemon/src/http/private/error.rs. */
export const refuse = (code) => () => [503, { error: { code, message: code } }, { "retry-after": "1" }];
