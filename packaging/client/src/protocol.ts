// The node's numbered requests, as docs/client-libraries.md describes them.
import type { Socket } from "socket.io-client";
import type { Ack, ClientError } from "./types.js";

export const LEAVE_EVENT = "rooms:leave";
export const SET_PRESENCE_EVENT = "presence:set";
/** Number of requests that the node counts as one event. */
export const MAX_BATCH_SIZE = 100;
export const PACKET_TYPE = { connect: 0, disconnect: 1, event: 2 };

export type Packet = Socket["sendBuffer"][number];

export interface RoomState {
  room: string;
  class: "live" | "conflated" | "recoverable";
  /** Position up to which the listener has the room's events. */
  offset?: string;
  /** The same position as a number. */
  seq?: number;
  /** Whether the replay has left out the events that the request named as `received`. */
  continued?: boolean;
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
  /** Whether the room's replay follows the `received` events. Set on its first event. */
  isContinued?: boolean;
  /** Whether the room's replay lacks requested events. Set on its first event. */
  isIncomplete?: boolean;
}

/** What a CONNECT reply adds for this client. Linked namespaces add nothing. */
interface ConnectReply {
  user?: string | null;
  /** Whether `auth:refresh` without a token asks the application again. */
  recheck?: boolean;
}

interface Marks {
  $rooms?: string[];
  $seq?: number;
  $request?: number;
  $offset?: string;
  $continued?: 1;
  $incomplete?: 1;
}

interface SocketInternals {
  nsp: string;
  io: { decoder: { on(event: "decoded", listener: (packet: Packet) => void): void } };
}

/** Reports each CONNECT reply, which Socket.IO does not expose. */
export function onConnectReply(socket: Socket, observer: (reply: ConnectReply) => void): void {
  const { io, nsp } = socket as unknown as SocketInternals;
  io.decoder.on("decoded", (packet) => {
    if (packet.type === PACKET_TYPE.connect && packet.nsp === nsp) observer(packet.data ?? {});
  });
}

/** Separates an event's own arguments from those that the node appends. */
export function parseEvent(name: string, received: unknown[]): RoomEvent {
  const last = received.at(-1);
  const index = received.length - (last && typeof last === "object" ? 1 : 2);
  const marks = received[index] as Marks | undefined;
  if (!Array.isArray(marks?.$rooms)) {
    const room = name === "presence:here" && (received[0] as { room?: string } | undefined)?.room;
    return { name, args: received, rooms: room ? [room] : [], isRequestedList: Boolean(room) };
  }
  const args = received.slice(0, index);
  if (typeof last === "function") args.push(last);
  const offset = typeof last === "string" ? last : marks.$offset;
  const flags = { isContinued: Boolean(marks.$continued), isIncomplete: Boolean(marks.$incomplete) };
  return { name, args, rooms: marks.$rooms, seq: marks.$seq, request: marks.$request, offset, ...flags };
}
