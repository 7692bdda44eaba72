// Types of the public API.
import type { ManagerOptions, SocketOptions } from "socket.io-client";

type Token = string | null | undefined;

/** Options of `socket.io-client`, plus the login. */
export interface ConnectOptions extends Partial<ManagerOptions>, Omit<SocketOptions, "retries"> {
  /** Returns the current token. Called before each attempt to connect, and before a JWT expires. */
  getToken?: () => Token | Promise<Token>;
  /** Receives all errors but those of subscriptions with their own `onError`. Default: logs. */
  onError?: (error: ClientError) => void;
  /** Closes the earlier client with this id, such as the one that a module had before a hot reload. */
  clientId?: string;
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
  /** Sends one of the channel's `client_events` to the other members. Dropped unless the subscription is in its rooms. */
  send(name: string, data?: unknown): void;
  /** Sets this connection's state in the rooms, and again after each reconnect. `null` clears it. */
  setPresence(state: unknown): void;
}

/** A subscription, as the client's own code sees it. */
export interface Handle {
  readonly status: SubscriptionStatus;
  /** The rooms that it is in now. */
  readonly rooms: string[];
  report(error: ClientError): void;
  close(): void;
}

export interface Member<Claims = Record<string, unknown>, State = unknown> {
  user: string;
  /** The channel's `presence_claims`, if the user has any. */
  claims?: Claims;
  /** The state that one of the user's connections has set last. Other users write it, so do not trust it. */
  state?: State;
}

export interface Members<Claims = Record<string, unknown>, State = unknown> {
  /** Ordered by user id. */
  members: Member<Claims, State>[];
  /** Number of users, which in a large room exceeds the listed `members`. */
  count: number;
}

export interface Loaded<State = unknown> {
  state: State;
  /** The room's offset from before the state was read, or `null` if the backend could not get it. */
  offset: string | null;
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

/** `Snapshot` is the type of the acknowledgement's snapshot, or of the state from `load`. */
export interface SubscribeOptions<Events = unknown, Snapshot = unknown> {
  /**
   * The offset up to which a rendered page has the room's events. Later ones are delivered, or else `onReset` is called.
   * `null` and `undefined` mean that the page could not get its offset, and also call `onReset`.
   */
  after?: string | null;
  /** Gets the state: at first unless `after` is given, and after each reset. Retried if it fails. */
  load?(context: { signal: AbortSignal }): Loaded<Snapshot> | PromiseLike<Loaded<Snapshot>>;
  /** Replaces the state with the one from `load`. The events after its offset follow. */
  onState?(state: Snapshot): unknown;
  /** Receives the users in the rooms after each change. The channel needs `presence = true`. */
  onPresence?(presence: Members): void;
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
  /** Receives refusals, also of sent events, lost rooms and the exceptions of the other handlers. */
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
