/** What is said on a link: docs/link.md has the meaning of each word. A message is a list of them. */

import type { NodeOptions, OptionLimits } from "./node-options";

/** A packet of Socket.IO: its text, then its attachments. */
export type Packet = [string, ...Uint8Array[]];

/** The type of Socket.IO's DISCONNECT packet. */
export const DISCONNECT = "1";

/** Names a client on a link. */
export type ClientNumber = number;

export interface Hello {
  protocol: number;
  node: string;
  version: string;
  /** Whether the clients of linked namespaces need a session, which only the node can check. */
  authenticates: boolean;
  /** The range of options that the node grants. */
  limits: OptionLimits;
  /** The recoverable rooms. */
  recoverable: [nsp: string, template: string][];
  public: {
    path: string;
    /** Who may tell it where clients come from, and in which header. */
    trusted_proxies: string[];
    client_ip_header: string;
  };
}

export interface Opened {
  c: ClientNumber;
  /** The Engine.IO session id. */
  sid?: string | null;
  url: string | null;
  headers: [string, string][] | null;
  address: string;
  secure: boolean;
  transport: string;
}

/** A client that came to the node itself, and may connect if the server lets it. */
export type Arriving = Omit<Opened, "c"> & { q: number };

/** What becomes of it: with a status it is refused. */
export interface Verdict {
  q: number;
  /** By what the server knows the client again. */
  token?: string;
  status?: number;
  headers: [string, string][];
  body?: Uint8Array;
}

/** A client that asks for a namespace, or is in it already. */
export interface Entrant {
  c: ClientNumber;
  nsp: string;
  sid: string;
  user: string | null;
  auth: string | null;
  rooms: string[];
  recovered: boolean;
  resumed: boolean;
  data: Uint8Array | null;
}

/** An event for a room that this server has subscribed to. With `q`, the node collects acknowledgements. */
export interface RoomEvent extends Emit {
  q: number | null;
  /** The emit's id, which is the same on every node. */
  id: string;
  seq?: SequenceNumber | null;
}

/** Identifies an event or a relayed message on every link. The number increases for each origin. */
export type SequenceNumber = [origin: number, number: number];

/** The servers of this application, by their ids. */
export interface Roster {
  linked: string[];
  /** Servers whose node has gone, and which may still be running. */
  missing: string[];
  /** Whether every node has reported its servers. */
  complete: boolean;
}

/** What an action does to the sockets that it selects. */
export interface SocketChange {
  join?: string[] | null;
  leave?: string[] | null;
  disconnect?: "namespace" | "connection" | null;
}

/** An action on the members of rooms. */
export type Action = SocketChange & Pick<Emit, "nsp" | "rooms" | "except">;

/** A backend's action on the members of a room that this server has subscribed to. */
export type RoomAction = Action & {
  q: number;
  /** When the backend called, on the nodes' clock. */
  at?: number | null;
  /** Milliseconds since then, if this server may have missed the action. */
  age?: number | null;
};

/** What the node says. */
export interface FromNode {
  hello?: Hello;
  arrive?: Arriving;
  open?: Opened;
  connect?: Entrant;
  packet?: { c: ClientNumber; p: Packet };
  upgrade?: { c: ClientNumber; transport?: string };
  join?: { c: ClientNumber; nsp: string; rooms: string[] };
  leave?: { c: ClientNumber; nsp: string; rooms: string[] };
  gone?: { c: ClientNumber; nsp: string; reason: string };
  close?: { c: ClientNumber; reason: string };
  count?: { q: number; n: number };
  ack?: { q: number; p: Packet };
  relay?: { from: string; body: Uint8Array; seq?: SequenceNumber | null };
  event?: RoomEvent;
  action?: RoomAction;
  reset?: { nsp: string | null };
  synced?: { q: number };
  stored?: { id: string; error: string | null };
  servers?: Roster;
  drain?: { peers: boolean };
}

/** An event for rooms; for everybody in the namespace, if there are none. */
export interface Emit {
  nsp: string;
  rooms: string[];
  except: string[];
  volatile: boolean;
  p: Packet;
}

/** Whom an emit reaches by this link: the node's own clients only, or all but those of other nodes. */
export interface Reach {
  near: boolean;
  skip: string[];
}

/** What part a server has among others. */
export interface Part {
  /** What it belongs to: servers of one application have the same clients. */
  application: string;
  /** The path that its clients use. */
  path: string;
  /** Whether its clients go on with another server when it is gone. */
  survive: boolean;
  /** Whether it takes clients yet. */
  takes: boolean;
  /** Whether it forwards live events to its clients itself. */
  delivers: boolean;
  /** How long it may be too busy to answer the node, in milliseconds. */
  timeout: number;
  /** Whether it responds to other servers, and wants `servers` and `drain`. */
  roster: boolean;
}

/** A message that concerns all nodes. */
export type ClusterMessage =
  | { emit: Emit & Partial<Reach> & { id?: string; resent?: boolean } }
  | { ask: { q: number; timeout?: number; emit: Emit & Partial<Reach> } }
  | { action: Action & Partial<Reach> }
  | { relay: { to: string | null; body: Uint8Array } };

/** What is said to the node. */
export type ToNode =
  | { ready: { protocol: number; id: string; name: string; options: NodeOptions } & Part }
  | { configure: { options: NodeOptions } }
  | { take: Record<string, never> }
  | { judge: Record<string, never> }
  | { verdict: Verdict }
  | { packet: { c: ClientNumber; p: Packet; volatile: boolean } }
  | { close: { c: ClientNumber } }
  | { join: { c: ClientNumber; nsp: string; rooms: string[] } }
  | { leave: { c: ClientNumber; nsp: string; rooms: string[] } }
  | { data: { c: ClientNumber; nsp: string; data: Uint8Array } }
  | ClusterMessage
  | { subscribe: { nsp: string; rooms: string[]; unlinked?: number } }
  | { unsubscribe: { nsp: string; rooms: string[] } }
  | { recipients: { q: number; sids: string[] } }
  | { ack: { q: number; sid: string; p: Packet } }
  | { sync: { q: number } }
  | { barrier: { q: number } }
  | { drained: Record<string, never> }
  | { done: { n: number } }
  | { bye: Record<string, never> };

/** The protocol that is spoken here. */
export const PROTOCOL = 5;

/** Returns whether a node is older than 0.5, which this package does not support. */
export function isTooOld({ version }: Hello): boolean {
  return /^0\.[0-4]\./.test(version);
}

/** The `path` by which nodes recognize an adapter. No client can request it. */
export const ADAPTER_PATH = "adapter";

/** Bytes as Socket.IO hands them to applications, without a copy. */
export function buffer(bytes: Uint8Array): Buffer {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}

/** Copies bytes for keeping. A slice, even from `Buffer.from`, would retain a block of 64 KiB. */
export function copyBytes(bytes: ArrayBufferView): Uint8Array {
  return new Uint8Array(bytes.buffer, bytes.byteOffset, bytes.byteLength).slice();
}

/** Returns a packet that shares no memory with the application's buffers, or with the link's. */
export function copyAttachments(packet: Packet): Packet {
  if (packet.length === 1) return packet;
  const [text, ...attachments] = packet;
  return [text, ...attachments.map(copyBytes)];
}
