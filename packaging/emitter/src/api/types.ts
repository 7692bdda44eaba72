/** Requests and responses of the HTTP API. A test compares them with the node's OpenAPI description. */

/** The default event map. Your own has Socket.IO's form: `{ shipped: (order: Order) => void }`. */
export type AnyEvents = Record<string, (...args: unknown[]) => void>;

/** The arguments of an event, without its acknowledgement callback. */
export type EventArgs<Listener> = Listener extends (...args: infer Args) => unknown
  ? Args extends [...infer Rest, infer Last]
    ? unknown extends Last
      ? Args
      : [Last] extends [(...args: never) => unknown]
        ? Rest
        : Args
    : Args
  : never;

/** An `event` of the map with its `args`. */
export type NamedEvent<Events> = {
  [Name in keyof Events & string]: { event: Name; args: EventArgs<Events[Name]> };
}[keyof Events & string];

type ExactlyOne<Fields> = {
  [Name in keyof Fields]: Pick<Fields, Name> & { [Other in Exclude<keyof Fields, Name>]?: never };
}[keyof Fields];

type Payload<Args extends unknown[]> =
  | { args: Readonly<Args>; data?: never }
  | ([Args[0]] extends Args ? { data: Args[0]; args?: never } : never)
  | ([] extends Args ? { data?: never; args?: never } : never);

interface Recipients {
  room: string;
  rooms: readonly string[];
  user: string;
  users: readonly string[];
  broadcast: true;
}

interface EmitOptions {
  except?: string | readonly string[];
  namespace?: string;
  application?: string;
  volatile?: boolean;
  /** The idempotency key. Defaults to a random one. */
  id?: string;
  /** Waits for the clients' acknowledgements. Such an emit is neither stored nor resent. */
  ack?: { timeoutMs: number };
}

export type Emit<Events = AnyEvents> = ExactlyOne<Recipients> &
  EmitOptions &
  { [Name in keyof Events & string]: { event: Name } & Payload<EventArgs<Events[Name]>> }[keyof Events & string];

/** A call to a trading route, in place of an emit. */
export interface TradingEmit {
  path: string;
  data?: unknown;
  application?: string;
  id?: string;
}

export interface Accepted {
  id: string;
  /** Position in the history, if the event went to exactly one recoverable room. */
  offset?: string;
  copies?: number;
  /** For recoverable rooms: whether the delivery guarantee covers the event. */
  kept?: boolean;
}

export interface ClusterResponse {
  /** The nodes that did not respond, if any. */
  unreachable?: string[];
}

export interface Acknowledged extends ClusterResponse {
  responses: unknown[];
  /** Ids of the sockets that did not acknowledge in time. */
  missing: string[];
}

export interface NewSession {
  userId: string;
  /** Lifetime in seconds. */
  ttl?: number;
  sessionID?: string;
  claims?: object;
}

/** Has `unreachable` if other nodes have not confirmed the session, as at a node without a quorum. */
export interface Session extends ClusterResponse {
  sessionID: string;
  userId: string;
  expires: string;
  claims?: Record<string, unknown>;
}

/** Selects the sockets that match any of `users`, `sockets` and `rooms`. */
export interface Members {
  users?: readonly string[];
  sockets?: readonly string[];
  rooms?: readonly string[];
  namespace?: string;
  application?: string;
}

export interface Disconnect {
  /** Closes the connection, with all its namespaces. */
  close?: boolean;
}

export interface LoggedOut {
  /** Present if sessions in MongoDB may stay valid. Only your application can destroy them. */
  warning?: string;
}

export interface Affected {
  sockets: number;
}

export interface PageQuery {
  namespace?: string;
  limit?: number;
  /** The `next` of the previous page. */
  after?: string | null;
}

export interface Presence extends ClusterResponse {
  room: string;
  namespace: string;
  count: number;
  users: {
    userId: string;
    /** `state` is the connection's presence state in the room. It is untrusted input. */
    connections: { id: string; node: string; transport: string; since: string | null; state?: unknown }[];
  }[];
  next: string | null;
}

export type OccupiedRoomsQuery = Omit<PageQuery, "namespace">;

export interface OccupiedRooms {
  rooms: string[];
  next: string | null;
}

export interface HistoryQuery extends PageQuery {
  order?: "oldest" | "newest";
}

export interface History<Events = AnyEvents> extends ClusterResponse {
  room: string;
  namespace: string;
  events: (NamedEvent<Events> & { offset: string; id: string; at: number; except: string[] })[];
  next: string | null;
  upTo: string;
  trimmed: boolean;
  complete: boolean;
}

export interface DeleteHistoryQuery {
  namespace?: string;
  /** Keeps the events after this offset. */
  upTo?: string;
}

export interface DeletedHistory extends ClusterResponse {
  room: string;
  namespace: string;
  upTo: string;
}
