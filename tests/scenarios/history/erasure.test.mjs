// Expired and deleted payloads leave the disk within a day. libfaketime moves the nodes' wall clock.
// needs: namespaces, preload, nodes=3
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { renameSync, writeFileSync } from "node:fs";
import { check, runChecks, until } from "../../clients/lib/check.mjs";
import { createTempDir, formCluster, Node } from "../../clients/lib/node.mjs";
import { findTool } from "../../clients/lib/tools.mjs";

const TIMEOUT_MS = 60_000;
const CONFIG = `
[channels.brief]
rooms = ["brief:{id}"]
open = true
class = "recoverable"
window = "1h"
[channels.lasting]
rooms = ["lasting:{id}"]
open = true
class = "recoverable"
window = "7d"
`;
const ROOMS = Array.from({ length: 12 }, (_, index) => `brief:${index}`);
const SECRET = "a-regretted-message";
const KEPT = "a-lasting-message".repeat(500);

/**
 * Starts nodes whose brief rooms have payloads of their own, and shared ones.
 * @param {(cleanup: () => void) => void} defer
 * @param {number} size
 */
async function startWithEvents(defer, size) {
  const clock = `${createTempDir("clock-")}/offset`;
  const setHour = (/** @type {number} */ hour) => {
    writeFileSync(`${clock}.new`, `+${hour}h`);
    renameSync(`${clock}.new`, clock);
  };
  setHour(0);
  const env = {
    LD_PRELOAD: findTool("lib/libfaketimeMT.so.1"),
    FAKETIME_TIMESTAMP_FILE: clock,
    FAKETIME_CACHE_DURATION: "1",
    FAKETIME_DONT_FAKE_MONOTONIC: "1",
    NO_FAKE_STAT: "1",
  };
  const nodes = Array.from({ length: size }, () => new Node(defer, CONFIG, { env, hasFixedPorts: true }));
  await formCluster(nodes);
  const emit = (/** @type {string[]} */ rooms, /** @type {string} */ data) =>
    call(nodes[0], "POST", "/emit", { rooms, event: "note", data, id: `${rooms[0]} ${data.length}` });
  for (const room of ROOMS) await emit([room], SECRET);
  await emit(ROOMS, SECRET.repeat(500));
  await emit([...ROOMS, "lasting:a"], KEPT);
  return { nodes, setHour };
}

/** @type {(node: Node, method: string, path: string, body?: object) => Promise<unknown>} */
const call = (node, method, path, body) =>
  until(`${path} succeeds`, async () => (await node.request(method, `/api/v1${path}`, body)).ok, TIMEOUT_MS);

/** @param {Node} node */
const isErased = (node) => spawnSync("grep", ["-rq", SECRET, `${node.home}/data`]).status === 1;

/** @param {Node} node */
async function expectErasure(node) {
  await until("the payloads leave the disk", () => isErased(node), TIMEOUT_MS);
  await node.restart("SIGKILL");
  await call(node, "GET", "/rooms/lasting:a/history");
  const { events } = await node.api("GET", "/rooms/lasting:a/history");
  assert.deepEqual(events[0].args, [KEPT]);
}

check("a quiet node erases expired payloads", async (defer) => {
  const { nodes, setHour } = await startWithEvents(defer, 1);
  assert.ok(!isErased(nodes[0]));
  setHour(13);
  await expectErasure(nodes[0]);
});

check("frequent restarts do not postpone the erasure", async (defer) => {
  const { nodes, setHour } = await startWithEvents(defer, 1);
  for (const hour of [5, 10, 15]) {
    assert.ok(!isErased(nodes[0]));
    setHour(hour);
    await nodes[0].restart("SIGKILL");
  }
  await expectErasure(nodes[0]);
});

check("a node that was away for longer than a deletion is remembered erases its copies", async (defer) => {
  const { nodes, setHour } = await startWithEvents(defer, 3);
  const away = nodes.find((node) => !isErased(node));
  assert.ok(away);
  const others = nodes.filter((node) => node !== away);
  await away.stop();
  await Promise.all(ROOMS.map((room) => call(others[0], "DELETE", `/rooms/${room}/history`)));
  setHour(72);
  assert.ok(!isErased(away));
  await away.start();
  await until("the payloads leave all disks", () => nodes.every(isErased), TIMEOUT_MS);
});

await runChecks();
