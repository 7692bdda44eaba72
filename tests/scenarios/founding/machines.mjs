// Machines with the same settings, and a past that their cluster must keep.
import assert from "node:assert/strict";
import { cpSync, rmSync } from "node:fs";
import { join } from "node:path";
import { untilListening, PORTS } from "../../clients/lib/addresses.mjs";
import { until } from "../../clients/lib/check.mjs";
import { Node } from "../../clients/lib/node.mjs";
import { waitUntilReplicated } from "../../clients/lib/replication.mjs";
import { emitNote, TIMEOUT_MS } from "../outages/support.mjs";

const CONFIG = `
  drain.spread = "0s"
  channels.chat = { rooms = ["chat:{id}"], open = true, class = "recoverable", window = "10m" }`;
export const ROOMS = Array.from({ length: 20 }, (_, id) => `chat:${id}`);

export const createMachines = (defer, count) => Array.from({ length: count }, () => new Node(defer, CONFIG, { hasFixedPorts: true }));

/** Gives the machines the manual's `[cluster]` section. A size of 0 is not set. */
export function configure(machines, { seeds = machines, size = 3 } = {}) {
  for (const [index, node] of machines.entries()) {
    node.joinCluster(index, seeds);
    node.env.TIDINGS_CLUSTER__SIZE = String(size);
  }
  return machines;
}

/** Starts machines that may never become ready. */
export function launch(...machines) {
  return Promise.all(machines.map((node) => {
    node.log = "";
    node.start().catch(() => {});
    return untilListening(node.host, PORTS.private);
  }));
}

export const stopAll = (machines, signal) => Promise.all(machines.map((node) => node.stop(signal)));
export const erase = (node) => rmSync(join(node.home, "data"), { recursive: true });

export function clone(from, to) {
  cpSync(join(from.home, "data/store"), join(to.home, "data/store"), { recursive: true });
}

export async function runOk(node, args, input) {
  const { code, stdout, stderr } = await node.run(args, input);
  assert.equal(code, 0, stderr);
  return stdout;
}

/** Waits until the machines are one cluster that tolerates a failure. */
export async function waitForOneCluster(machines) {
  for (const node of machines) await node.waitUntilReady();
  await waitUntilReplicated(machines);
  const ids = await Promise.all(machines.map(async (node) => (await node.api("GET", "/cluster")).id));
  assert.match(ids[0], /^[0-9a-f]{8}$/);
  assert.equal(new Set(ids).size, 1);
}

/** Waits until a node logs why it is not ready, and checks that it serves nothing. */
export async function assertWaits(node, reason) {
  await until(() => `the log has ${reason}: ${node.log}`, () => reason.test(node.log.match(/not ready.*/g)?.join("\n")), TIMEOUT_MS, 100);
  for (const [method, path, body] of [
    ["GET", "/health/ready"],
    ["GET", `/api/v1/rooms/${ROOMS[0]}/history`],
    ["POST", "/api/v1/emit", { room: ROOMS[0], event: "note" }],
    ["GET", "/api/v1/sessions/unknown"],
  ]) assert.equal((await node.request(method, path, body)).status, 503, path);
}

export async function readNotes(node, room) {
  const read = async () => {
    const response = await node.request("GET", `/api/v1/rooms/${room}/history`);
    return response.ok && (await response.json());
  };
  const { events, trimmed } = await until("the history is readable", read, TIMEOUT_MS, 100);
  return { notes: events.map(({ args }) => args[0]), trimmed };
}

/** Gives each room an event, and returns a new session. */
export async function makePast(node, note = "before") {
  for (const room of ROOMS) await emitNote(node, room, note);
  return node.session("ann");
}

export async function assertHasPast(node, { sessionID }, notes = ["before"]) {
  for (const room of ROOMS) assert.deepEqual(await readNotes(node, room), { notes, trimmed: false }, room);
  assert.equal((await node.api("GET", `/sessions/${sessionID}`)).userId, "ann");
}

/** Checks that each room has its event, or says that it may lack some. Returns how many lack it. */
export async function assertLossIsAnnounced(node) {
  const rooms = await Promise.all(ROOMS.map((room) => readNotes(node, room)));
  const lacking = rooms.filter(({ notes }) => notes.length === 0);
  assert.ok(lacking.every(({ trimmed }) => trimmed), "a room lacks its event, and does not say so");
  return lacking.length;
}
