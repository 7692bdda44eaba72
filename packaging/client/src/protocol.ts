// The node's numbered requests, as docs/WEBSOCKET_API.md describes them.
import type { Ack, ClientError } from "./types.js";

export const LEAVE_EVENT = "rooms:leave";
/** Number of requests that the node counts as one event. */
export const MAX_BATCH_SIZE = 100;

export interface RoomState {
  room: string;
  class: "live" | "conflated" | "recoverable";
  /** Position up to which the listener has the room's events. */
  offset?: string;
  /** The same position as a number. */
  seq?: number;
}

export interface RequestAck extends Ack {
  states: RoomState[];
  history?: boolean;
  usesClaims?: boolean;
}

export type Reply = ({ ok: true } & RequestAck) | { ok: false; error: ClientError; rooms?: string[] };

export interface RoomEvent {
  name: string;
  args: unknown[];
  rooms: string[];
  offset?: string;
  seq?: number;
  /** Number of the request that the event answers. */
  request?: number;
  /** Whether this is a `presence:here` for this socket, rather than for the whole room. */
  isRequestedList?: boolean;
}

/** Separates an event's own arguments from those that the node appends. */
export function parseEvent(name: string, received: unknown[]): RoomEvent {
  const last = received.at(-1);
  const index = received.length - (last && typeof last === "object" ? 1 : 2);
  const marks = received[index] as { $rooms?: string[]; $seq?: number; $request?: number } | undefined;
  if (!Array.isArray(marks?.$rooms)) {
    const room = name === "presence:here" && (received[0] as { room?: string } | undefined)?.room;
    return { name, args: received, rooms: room ? [room] : [], isRequestedList: Boolean(room) };
  }
  const args = received.slice(0, index);
  if (typeof last === "function") args.push(last);
  const offset = typeof last === "string" ? last : undefined;
  return { name, args, rooms: marks.$rooms, seq: marks.$seq, request: marks.$request, offset };
}
