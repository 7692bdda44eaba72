// Rooms whose events are older than all that a node forgets with age, and the store of such a node.
import { cpSync } from "node:fs";
import { join } from "node:path";
import { addEpochs, AGING_SETTINGS, emitKept, forgetRooms, idInSlot } from "./age.mjs";
import { atExit, Node } from "./node.mjs";

/** @typedef {Pick<Node, "api">} ApiClient */

const EVENTS = [0, 1, 2, 3, 4];
const MAX_ENTRIES = 2;
/** Enough for each of three nodes to own some and to follow some. */
export const ARCHIVE_SLOTS = Array.from({ length: 16 }, (_, slot) => slot);
export const ARCHIVE_CHANNELS = `
  channels.archive = { rooms = ["archive:{id}"], open = true, class = "recoverable", history = true, window = "8760h" }
  channels.recent = { rooms = ["recent:{id}"], open = true, class = "recoverable", history = true, window = "8760h", max_entries = ${MAX_ENTRIES} }`;

/**
 * Each room gets `EVENTS`. A deletion or its limit then leaves it with `retained`.
 * @type {{ room: string, retained: number[], deletedUpTo?: number }[]}
 */
export const ARCHIVE = ARCHIVE_SLOTS.flatMap((slot) => [
  { room: `archive:${idInSlot(slot, "whole")}`, retained: EVENTS },
  { room: `archive:${idInSlot(slot, "shortened")}`, retained: EVENTS.slice(2), deletedUpTo: 1 },
  { room: `archive:${idInSlot(slot, "deleted")}`, retained: [], deletedUpTo: EVENTS.at(-1) },
  { room: `recent:${idInSlot(slot, "limited")}`, retained: EVENTS.slice(-MAX_ENTRIES) },
]);

/**
 * Writes the archive at a standalone node, and ages the node. Returns its store's directory.
 * @param {string} program
 * @param {{ restarts: number, forgetsRooms: boolean }} age
 * @returns {Promise<string>}
 */
export async function createOldStore(program, { restarts, forgetsRooms }) {
  const node = Object.assign(new Node(atExit, AGING_SETTINGS + ARCHIVE_CHANNELS), { program });
  await (await node.start()).waitUntilReady();
  for (const data of EVENTS) await emitKept(node, ARCHIVE.map(({ room }) => ({ room, data })));
  for (const { room, deletedUpTo } of ARCHIVE) if (deletedUpTo !== undefined) await deleteUpTo(node, room, deletedUpTo);
  if (forgetsRooms) await forgetRooms(node, ARCHIVE_SLOTS);
  await addEpochs(node, restarts);
  await node.stop();
  return join(node.home, "data/store");
}

/** @param {string} store @param {string} dataDir */
export function copyStore(store, dataDir) {
  cpSync(store, join(dataDir, "store"), { recursive: true });
}

/** Deletes an event and the earlier ones of its room. @param {ApiClient} node @param {string} room @param {number} last */
export async function deleteUpTo(node, room, last) {
  const { events } = await node.api("GET", `/rooms/${room}/history`);
  const { offset } = events.find(({ args }) => args[0] === last);
  await node.api("DELETE", `/rooms/${room}/history?upTo=${encodeURIComponent(offset)}`);
}

/**
 * Reads a room's events in small pages, so that their offsets must be valid too.
 * @param {ApiClient} node
 * @param {string} room
 * @param {"oldest" | "newest"} [order]
 * @returns {Promise<number[]>}
 */
export async function readRoom(node, room, order = "oldest") {
  const found = [];
  const query = new URLSearchParams({ limit: "3", order });
  for (;;) {
    const { events, next } = await node.api("GET", `/rooms/${room}/history?${query}`);
    found.push(...events.map(({ args }) => args[0]));
    if (!next) return found;
    query.set("after", next);
  }
}
