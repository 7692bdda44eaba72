// Ages real nodes cheaply. Years of finished rooms fill all slots; these functions fill only the slots that a test uses.
import assert from "node:assert/strict";
import { createHash, randomUUID } from "node:crypto";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { until } from "./check.mjs";
import { startNode } from "./node.mjs";

/** @typedef {import("./node.mjs").Node} Node */

/** Settings for `forgetRooms` and `addEpochs`. An event outlasts its `window` by a ping's interval and timeout. */
export const AGING_SETTINGS = `
  engine = { ping_interval = "200ms", ping_timeout = "200ms" }
  channels.finished = { rooms = ["finished:{id}"], open = true, class = "recoverable", window = "1s" }`;
/** Number of epochs that a slot remembers. */
export const MAX_CHAIN_EPOCHS = 256;
/** With the default `recovery.memory`, a slot remembers about 200 finished rooms with ids of this length. */
const FINISHED_ID_LENGTH = 100;
const FINISHED_ROOMS_PER_SLOT = 300;
const TIMEOUT_MS = 30_000;

/** Returns the slot of the room `channel:id`, like `slot_of_room`. @param {string} id @returns {number} */
export const slotOf = (id) => createHash("sha256").update(id).digest()[0];

/** Returns `prefix` with a suffix that puts it in a slot. @param {number} slot @param {string} prefix @returns {string} */
export function idInSlot(slot, prefix) {
  for (let suffix = 0; ; suffix += 1) if (slotOf(`${prefix}-${suffix}`) === slot) return `${prefix}-${suffix}`;
}

/**
 * Emits a batch, and requires that all of it is kept.
 * @param {Node} node
 * @param {object[]} emits
 */
export async function emitKept(node, emits) {
  const batch = emits.map((emit) => ({ event: "note", id: randomUUID(), ...emit }));
  let results;
  const isAccepted = async () => ({ results } = await node.api("POST", "/emit/batch", batch)).results.every((it) => !it.error);
  await until(() => `the batch is accepted: ${JSON.stringify(results.find((it) => it.error))}`, isAccepted, TIMEOUT_MS, 200);
  assert.equal(results.find((it) => !it.kept), undefined);
}

/**
 * Finishes so many rooms that each of these slots forgets all rooms that had finished before.
 * @param {Node} node
 * @param {number[]} slots
 */
export async function forgetRooms(node, slots) {
  const newRoom = (slot) => `finished:${idInSlot(slot, randomUUID().padEnd(FINISHED_ID_LENGTH, "x"))}`;
  const readHistory = (room) => node.api("GET", `/rooms/${room}/history`);
  // One search serves all slots, because it blocks the event loop.
  const batches = slots.map(() => []);
  const prefix = randomUUID().padEnd(FINISHED_ID_LENGTH, "x");
  for (let suffix = 0; batches.some((it) => it.length < FINISHED_ROOMS_PER_SLOT); suffix += 1) {
    const slot = slotOf(`${prefix}-${suffix}`);
    const batch = batches.find((it, index) => slots[index] === slot && it.length < FINISHED_ROOMS_PER_SLOT);
    batch?.push({ room: `finished:${prefix}-${suffix}` });
  }
  for (const batch of batches) await emitKept(node, batch);
  for (const [index, slot] of slots.entries()) {
    const hasExpired = async () => (await readHistory(batches[index].at(-1).room)).events.length === 0;
    await until(`the rooms of slot ${slot} expire`, hasExpired, TIMEOUT_MS, 100);
    // The slot can then no longer tell that a room is new.
    await until(`slot ${slot} forgets rooms`, async () => (await readHistory(newRoom(slot))).trimmed, TIMEOUT_MS, 100);
  }
}

/**
 * Restarts a standalone node. Each start adds an epoch to every slot.
 * @param {Node} node
 * @param {number} count
 */
export async function addEpochs(node, count) {
  for (let done = 0; done < count; done += 1) {
    await node.restart();
    // A read waits until the slots are open.
    await node.api("GET", "/rooms/finished:probe/history");
  }
}

/**
 * Starts a node that has forgotten finished rooms in the slots of these ids.
 * @param {(cleanup: () => void) => void} defer
 * @param {string} config
 * @param {string[]} ids
 * @returns {Promise<Node>}
 */
export async function startOldNode(defer, config, ids) {
  const node = await startNode(defer, AGING_SETTINGS, { hasFixedPorts: true });
  await forgetRooms(node, ids.map(slotOf));
  writeFileSync(join(node.home, "tidings.toml"), config);
  await node.restart();
  return node;
}
