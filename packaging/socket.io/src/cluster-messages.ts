/** Messages between the servers of an application, which nodes relay without reading them. */

import { decode, encode } from "@msgpack/msgpack";
import { buffer, copyBytes } from "./words";

/** Types below 100 are those of Socket.IO's cluster adapter. A server ignores the types that it does not know. */
export const enum MessageType {
  SocketsJoin = 4,
  SocketsLeave = 5,
  DisconnectSockets = 6,
  FetchSockets = 7,
  FetchSocketsResponse = 8,
  ServerSideEmit = 9,
  ServerSideEmitResponse = 10,
  /** The response to any of the following. */
  Response = 100,
  /** Has no effect. Its response shows that earlier messages have been applied. */
  Ping = 101,
  AllRooms = 102,
  /** An event that nodes do not accept. */
  Broadcast = 103,
  BroadcastAck = 104,
  FindSession = 105,
  ClaimSession = 106,
}

export interface Message<Data = object> {
  type: MessageType;
  /** Id of the sending server. */
  uid: string;
  nsp: string;
  application?: string;
  data?: Data & { requestId?: string };
}

/** Maximum nesting of a value. Deeper parts are left out. */
const MAX_DEPTH = 500;

export function encodeMessage(message: Message): Uint8Array {
  return encode(toPlain(message, []), { ignoreUndefined: true, maxDepth: MAX_DEPTH + 2 });
}

export function decodeMessage(body: Uint8Array): Message {
  return withBuffers(decode(body)) as Message;
}

/** Converts a value as `JSON.stringify` would, but keeps bytes and dates, and leaves out cycles. */
function toPlain(value: unknown, ancestors: unknown[]): unknown {
  if (typeof value === "function" || typeof value === "symbol") return undefined;
  if (typeof value === "bigint") return String(value);
  if (value === null || typeof value !== "object" || value instanceof Date || ArrayBuffer.isView(value)) return value;
  if (value instanceof ArrayBuffer) return new Uint8Array(value);
  if (ancestors.length >= MAX_DEPTH || ancestors.includes(value)) return undefined;
  const inner = [...ancestors, value];
  const json: unknown = "toJSON" in value && typeof value.toJSON === "function" ? value.toJSON() : value;
  if (json !== value) return toPlain(json, inner);
  if (Array.isArray(value)) return value.map((item) => toPlain(item, inner));
  return Object.fromEntries(Object.entries(value).map(([key, item]) => [escapeKey(key), toPlain(item, inner)]));
}

function withBuffers(value: unknown): unknown {
  if (value instanceof Uint8Array) return buffer(copyBytes(value));
  if (Array.isArray(value)) return value.map(withBuffers);
  if (value === null || typeof value !== "object" || value instanceof Date) return value;
  return Object.fromEntries(Object.entries(value).map(([key, item]) => [unescapeKey(key), withBuffers(item)]));
}

/** The decoder rejects the key `__proto__`, which a client can put into its handshake. It gets one more underscore. */
function escapeKey(key: string): string {
  return /^_{2,}proto__$/.test(key) ? `_${key}` : key;
}

function unescapeKey(key: string): string {
  return /^_{3,}proto__$/.test(key) ? key.slice(1) : key;
}
