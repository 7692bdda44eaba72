// Types of the public API.
import type { ManagerOptions, SocketOptions } from "socket.io-client";

type Token = string | null | undefined;

/** Options of `socket.io-client`, plus the login. */
export interface ConnectOptions extends Partial<ManagerOptions>, Omit<SocketOptions, "retries"> {
  /** Returns the current token. Called before each attempt to connect, and before a JWT expires. */
  getToken?: () => Token | Promise<Token>;
  /** Receives all errors but those of subscriptions with their own `onError`. Default: logs. */
  onError?: (error: ClientError) => void;
}

/** State of the connection. After `logged out`, `client.refresh()` connects again. */
export type Status = "connecting" | "live" | "reconnecting" | "logged out" | "closed";

/** Values of a channel's variables. */
export type Params = Record<string, unknown>;

/** State of one subscription. The README says what each value means. */
export type SubscriptionStatus = "subscribing" | "loading" | "live" | "retrying" | "refused" | "removed" | "closed";

/** Ends a subscription when called. */
export interface Unsubscribe {
  (): void;
  readonly status: SubscriptionStatus;
}

/** The arguments of `onEvent`, given an interface like Socket.IO's: `{ name: (data: Data) => void }`. */
type EventArgs<Events> = {
  [Name in keyof Events]: Events[Name] extends (...args: infer Args) => unknown ? [Name, ...Args] : [Name, Events[Name]];
}[keyof Events];

interface UntypedHandlers {
  // eslint-disable-next-line @typescript-eslint/no-explicit-any -- The application types its payloads.
  onEvent(name: string, ...args: any[]): void;
}

/** With only the first type, TypeScript would reject a handler that omits arguments. */
type TypedHandler<Events> = ((...event: EventArgs<Events>) => void) | CallableFunction;

export interface SubscribeOptions<Events = unknown, Snapshot = unknown> {
  /** The offset up to which a rendered page has the room's events. Later ones are delivered, or else `onReset` is called. */
  after?: string | null;
  /** Number of earlier events to get from each room. The channel needs `history = true`. */
  last?: number;
  /** Whether to get all earlier events that the node still has. */
  all?: boolean;
  /** Receives each event, without the offset. */
  onEvent?: unknown extends Events ? UntypedHandlers["onEvent"] : TypedHandler<Events>;
  /** Discards the state built so far. Earlier events are then delivered again. */
  onReset?(): void;
  /** Loads state. Called after the earlier events, at the start and after each reset. Retried if it fails. */
  onSubscribed?(subscribed: Subscribed<Snapshot>): unknown;
  /** Reports each change of the status, which starts as `subscribing`. */
  onStatus?(status: SubscriptionStatus): void;
  /** Receives refusals, lost rooms and the exceptions of the other handlers. */
  onError?(error: ClientError): void;
}

export interface ClientError {
  /** A code of the node, or one of those that the README lists. */
  code: string;
  message: string;
  /** Seconds until the rate limit admits another request. */
  retryAfter?: number;
  /** Rooms that the subscription has lost. */
  rooms?: string[];
  /** Exception of `getToken` or of a handler, or the error of the transport. */
  cause?: unknown;
}

/** The node's acknowledgement of a subscription. */
export interface Ack<Snapshot = unknown> {
  joined: string[];
  rejected: { value: unknown; code: string }[];
  rooms: string[];
  /** Whether the node proved that no requested event is missing. A long-running node cannot do so for a new room. */
  complete: boolean;
  /** Whether the rooms keep only their newest value. */
  conflated?: boolean;
  /** Rooms from which the socket was removed before this acknowledgement. */
  lost?: string[];
  snapshot?: Snapshot;
  snapshots?: Record<string, Snapshot>;
}

export interface Subscribed<Snapshot = unknown> extends Ack<Snapshot> {
  /** Aborted by a reset or an unsubscribe, which makes a pending load obsolete. */
  signal: AbortSignal;
}
