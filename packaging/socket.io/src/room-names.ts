import { createHash, randomBytes } from "node:crypto";
import type { BroadcastOptions, Room } from "socket.io-adapter";

/** Surrounds the application's name in the keys of its rooms. */
const APPLICATION_MARK = "\u0001";

/** Starts the encoding of a room that is not a plain string. */
const TYPE_MARK = "\u0002";

/** The node's room of all sockets of named applications. The unnamed application excludes it. */
const NAMED_APPLICATIONS = APPLICATION_MARK;

/** The key under which nodes address a whole namespace. */
export const WHOLE_NAMESPACE = "";

/** Starts the keys that are reserved by the link protocol or by this package. */
export const RESERVED = APPLICATION_MARK + APPLICATION_MARK;

/** The node's room of the sockets to which their server forwards live events itself. */
export const SERVER_DELIVERY = `${RESERVED}server-delivery`;

/** A subscription to this key covers all of the application's events in a namespace. */
export const ALL_EVENTS = `${RESERVED}all`;

/** A subscription to this key covers the node's own rooms, such as those of channels. */
export const NODE_EVENTS = `${RESERVED}node-events`;

/** An exclusion that names no sockets, but asks not to compress the event. */
export const UNCOMPRESSED = `${RESERVED}emit:uncompressed`;

/** Maximum length of a room name on a node. */
const MAX_KEY_BYTES = 1024;

const REFERENCE = `${TYPE_MARK}reference:`;
const EMPTY_OR_MARKED = new RegExp(`^(?:$|${APPLICATION_MARK}|${TYPE_MARK})`);

const processId = randomBytes(9).toString("base64url");
const objectIds = new WeakMap<object, number>();
const symbolIds = new Map<symbol, number>();
let lastReferenceId = 0;

/** Rooms and exclusions, by their keys. Without rooms, the target is the whole namespace. */
export interface Target {
  rooms: string[];
  except: string[];
}

/**
 * Encodes a room as a string. Socket.IO accepts any value as a room and compares rooms as a `Map` compares keys, so 42
 * and "42" differ, and an object equals only itself.
 */
export function encodeRoom(room: unknown): string {
  if (typeof room === "string") {
    const isPlain = (!EMPTY_OR_MARKED.test(room) || room.startsWith(REFERENCE)) && room.isWellFormed();
    return isPlain ? room : `${TYPE_MARK}string:${JSON.stringify(room)}`;
  }
  if (typeof room === "symbol" || room === Object(room)) return `${REFERENCE}${processId}:${referenceId(room as object)}`;
  return `${TYPE_MARK}${typeof room}:${String(room)}`;
}

/** Reverses `encodeRoom`. A room that was an object stays a string, which encodes to the same text. */
export function decodeRoom(text: string): Room {
  if (text[0] !== TYPE_MARK) return text;
  const colon = text.indexOf(":");
  const value = text.slice(colon + 1);
  try {
    switch (text.slice(1, colon)) {
      case "number":
        return Number(value) as unknown as Room;
      case "bigint":
        return BigInt(value) as unknown as Room;
      case "undefined":
        return undefined as unknown as Room;
      case "string":
      case "boolean":
      case "object":
        return JSON.parse(value) as Room;
    }
  } catch {
    // A backend has chosen the name.
  }
  return text;
}

/** Maps an application's rooms to keys: their names on the nodes, where other applications have rooms too. */
export class RoomNames {
  constructor(private readonly owner: { readonly application: string }) {}

  key(room: unknown): string {
    const key = this.qualify(encodeRoom(room));
    if (fits(key)) return key;
    return this.qualify(`${TYPE_MARK}sha256:${createHash("sha256").update(key).digest("base64url")}`);
  }

  /** Returns whether `rooms` gives this room back for its key. */
  isReversible(room: unknown): boolean {
    return fits(this.qualify(encodeRoom(room)));
  }

  /** Returns the application's rooms among the keys that a node reports. */
  rooms(keys: string[]): Room[] {
    const prefix = this.prefix;
    const implicit = this.implicitKeys;
    const own = keys.filter((key) => key !== SERVER_DELIVERY && !implicit.includes(key));
    return own.map((key) => decodeRoom(key.startsWith(prefix) ? key.slice(prefix.length) : key));
  }

  /** The keys that every socket of the application joins. */
  get implicitKeys(): string[] {
    return this.owner.application === "" ? [] : [this.everybodyKey, NAMED_APPLICATIONS];
  }

  target(options: BroadcastOptions): Target {
    const rooms = Array.from(options.rooms, (room) => this.key(room));
    const except = Array.from(options.except ?? [], (room) => this.key(room));
    if (rooms.length > 0) return { rooms, except };
    if (this.owner.application === "") return { rooms, except: [...except, NAMED_APPLICATIONS] };
    return { rooms: [this.everybodyKey], except };
  }

  private get everybodyKey(): string {
    return this.prefix + APPLICATION_MARK;
  }

  private get prefix(): string {
    return APPLICATION_MARK + this.owner.application + APPLICATION_MARK;
  }

  private qualify(name: string): string {
    return this.owner.application === "" ? name : this.prefix + name;
  }
}

function fits(key: string): boolean {
  return 3 * key.length <= MAX_KEY_BYTES || Buffer.byteLength(key) <= MAX_KEY_BYTES;
}

function referenceId(room: object | symbol): number {
  const ids = (typeof room === "symbol" ? symbolIds : objectIds) as Map<object | symbol, number>;
  const id = ids.get(room) ?? (lastReferenceId += 1);
  ids.set(room, id);
  return id;
}
