// Types of the public API and of the node's replies.
import type { ManagerOptions, SocketOptions } from "socket.io-client";

type Token = string | null | undefined;

/** Options of `socket.io-client`, plus the login. */
export interface ConnectOptions extends Partial<ManagerOptions>, Omit<SocketOptions, "retries"> {
  /** Returns the current token. Called for each connection, and before a JWT expires. */
  getToken?: () => Token | Promise<Token>;
  /** Receives login errors, and those of subscriptions without `onError`. Default: the console. */
  onError?: (error: ClientError) => void;
}

/** State of the connection. After `logged out`, only `client.socket.connect()` connects again. */
export type Status = "connecting" | "live" | "reconnecting" | "logged out" | "closed";

/** Values of a channel's variables. */
export type Params = Record<string, unknown>;

export interface SubscribeOptions {
  /** Number of earlier events to get from each room. The channel needs `history = true`. */
  last?: number;
  /** Whether to get all earlier events that the node still has. */
  all?: boolean;
  /** Receives each event, without the offset. */
  // eslint-disable-next-line @typescript-eslint/no-explicit-any -- The application types its payloads.
  onEvent?(name: string, ...args: any[]): void;
  /** Discards the state built so far. Earlier events are then delivered again. */
  onReset?(): void;
  /** Loads state. Called after the earlier events, at the start and after each reset. */
  onSubscribed?(subscribed: Subscribed): unknown;
  /** Receives refusals, lost rooms and the exceptions of the other handlers. */
  onError?(error: ClientError): void;
}

export interface ClientError {
  /** A code of the node, `removed`, `token_unavailable`, `handler_failed` or `unsupported`. */
  code: string;
  message: string;
  /** Seconds until the rate limit admits another request. */
  retryAfter?: number;
  /** Rooms that the subscription has lost. */
  rooms?: string[];
  /** Exception of `getToken` or of a handler. */
  cause?: unknown;
}

/** The node's acknowledgement of a subscription. */
export interface Ack {
  joined: string[];
  rejected: { value: unknown; code: string }[];
  rooms: string[];
  /** Whether all requested earlier events were still there. */
  complete: boolean;
  /** Whether the rooms keep only their newest value. */
  conflated?: boolean;
  /** Rooms from which the socket was removed before this acknowledgement. */
  lost?: string[];
  snapshot?: unknown;
  snapshots?: Record<string, unknown>;
}

export interface Subscribed extends Ack {
  /** Aborted by a reset or an unsubscribe, which makes a pending load obsolete. */
  signal: AbortSignal;
}

export type Reply = ({ ok: true } & Ack) | { ok: false; error: ClientError };
