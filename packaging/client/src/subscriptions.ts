// Keeps the socket in the rooms that listeners need, and routes events to them. One request is in
// flight at a time, because only its acknowledgement tells which rooms a subscription has.
import type { Socket } from "socket.io-client";
import type { Listener } from "./listener.js";
import { parseEvent, Room, type RoomEvent } from "./room.js";
import { depthOf, Subscription, subscriptionKey } from "./subscription.js";
import type { Ack, ClientError, Params, Reply, SubscribeOptions } from "./types.js";

const ACK_TIMEOUT_MS = 60_000;
const MAX_RETRY_DELAY_MS = 30_000;

export class Subscriptions {
  private readonly byKey = new Map<string, Subscription>();
  /** Rooms that the socket is known to be in. */
  private readonly rooms = new Map<string, Room>();
  /** Events of other rooms, held until the pending subscription is acknowledged. */
  private held?: RoomEvent[];
  /** An unsubscribe that is repeated until it is acknowledged. */
  private leaving?: { channel: string; params: Params };
  private leaveTimer?: ReturnType<typeof setTimeout>;
  /** Arguments of the request in flight. */
  private inFlight?: unknown[];
  private sequence = 0;

  constructor(
    private readonly socket: Socket,
    /** Called whenever no request is left to send. */
    private readonly onIdle: () => void,
  ) {
    socket.onAny((name, ...args) => this.route(parseEvent(this.sequence++, String(name), args)));
    socket.on("rooms:lost", ({ rooms, reason }) => this.handleLostRooms(rooms, reason));
  }

  private get all(): Subscription[] {
    return [...this.byKey.values()];
  }

  add(channel: string, params: Params, options: SubscribeOptions, listener: Listener): () => void {
    const key = subscriptionKey(channel, params, options);
    const subscription = this.byKey.get(key) ?? new Subscription(channel, JSON.parse(JSON.stringify(params)), depthOf(options));
    this.byKey.set(key, subscription);
    subscription.listeners.add(listener);
    subscription.hasRejoined = false;
    const { state, ack, rooms } = subscription;
    const isAckCurrent = ack?.rooms.length === rooms.size && !("snapshot" in ack || "snapshots" in ack);
    if (state !== "sent" && !(state === "joined" && isAckCurrent)) subscription.state = "pending";
    // Deferred, so that a component that remounts at once causes no request.
    queueMicrotask(() => this.advance());
    return () => {
      listener.close();
      subscription.listeners.delete(listener);
      queueMicrotask(() => this.advance());
    };
  }

  handleConnect(isSameUser: boolean): void {
    for (const subscription of this.all) {
      subscription.hasRejoined = false;
      subscription.failures = 0;
    }
    if (!this.socket.recovered) {
      this.rooms.clear();
      this.held = this.leaving = undefined;
      for (const subscription of this.all) {
        subscription.state = "pending";
        // A room is replayed once, which cannot serve the offsets of two subscriptions.
        const overlaps = this.all.some((other) => other !== subscription && other.hasAny(subscription.rooms.keys()));
        if (!isSameUser || overlaps || !subscription.offset) subscription.markStale();
      }
    }
    this.retryRefused();
  }

  handleDisconnect(): void {
    // Socket.IO buffers a request if the heartbeat is overdue, and would send it on the next connection.
    const params = this.inFlight?.[0];
    if (params) this.socket.sendBuffer = this.socket.sendBuffer.filter(({ data }) => data[1] !== params);
    clearTimeout(this.leaveTimer);
    this.inFlight = this.leaveTimer = undefined;
    for (const subscription of this.all) subscription.cancelRetry();
  }

  /** Repeats refused subscriptions, which a new token may permit. */
  retryRefused(): void {
    for (const subscription of this.all) if (subscription.state === "refused") subscription.state = "pending";
    this.advance();
  }

  reset(): void {
    for (const subscription of this.all) subscription.reset();
  }

  close(): void {
    this.handleDisconnect();
    for (const { listeners } of this.all) for (const listener of listeners) listener.close();
    this.byKey.clear();
    this.rooms.clear();
  }

  /** Sends the next request. Leaving comes before joining, which frees the user's quota of rooms. */
  private advance(): void {
    if (!this.socket.connected || this.inFlight || this.leaveTimer) return;
    const unanswered = this.all.find(({ state, retryTimer }) => state === "sent" && !retryTimer);
    if (unanswered && !this.leaving) return this.sendSubscribe(unanswered);
    for (const [key, subscription] of this.byKey) {
      if (this.leaving || subscription.state === "sent") continue;
      if (subscription.listeners.size === 0) this.release(key, subscription);
      else if (subscription.state === "joined") this.startListeners(subscription);
    }
    if (!this.socket.connected) return;
    if (this.leaving) return this.sendUnsubscribe(this.leaving.channel, this.leaving.params);
    const due = this.all.filter(({ state, listeners, retryTimer }) => state === "pending" && listeners.size && !retryTimer);
    // The longest history comes first, because it also serves the shorter ones of its rooms.
    if (due.length) this.sendSubscribe(due.reduce((a, b) => (b.depth > a.depth ? b : a)));
    else this.onIdle();
  }

  private request(name: string, args: unknown[], onReply: (reply: Reply) => void): void {
    this.inFlight = args;
    this.socket.timeout(ACK_TIMEOUT_MS).emit(name, ...args, (timeout: Error | null, reply: Reply) => {
      if (this.inFlight !== args) return;
      if (timeout) return void this.socket.io.engine.close();
      this.inFlight = undefined;
      onReply(reply);
      this.advance();
    });
  }

  private sendSubscribe(subscription: Subscription): void {
    const { channel, params, state } = subscription;
    // After a lost acknowledgement, the outcome of the replay is unknown. The repeated request only
    // finds out the rooms, and `startListeners` then gets their history.
    const isRepeat = state === "sent";
    const isMember = this.joinedRooms(subscription).length > 0;
    if (isRepeat && !isMember) subscription.markStale();
    const after = isMember ? undefined : subscription.offset;
    const depth = isRepeat ? 0 : subscription.depth;
    const history = after ? [{ after }] : depth === Infinity ? [{ all: true }] : depth ? [{ last: depth }] : [];
    subscription.state = "sent";
    const held = (this.held ??= []);
    this.request(`subscribe:${channel}`, [params, ...history], (reply) => {
      this.held = undefined;
      subscription.state = isRepeat ? "sent" : "pending";
      if (!reply.ok && after && !isTemporary(reply.error)) subscription.markStale();
      else if (!reply.ok) this.handleRefusal(subscription, reply.error);
      else if (!reply.rooms) this.handleRefusal(subscription, { code: "unsupported", message: "the node is too old for this client" });
      else this.handleAck(subscription, reply, held, after ? "resumed" : depth);
    });
  }

  private handleAck(subscription: Subscription, ack: Ack, held: RoomEvent[], replayed: number | "resumed"): void {
    const previous = subscription.rooms;
    const added = new Set(ack.rooms.filter((name) => !this.rooms.has(name)));
    const isUnchanged = ack.rooms.length === previous.size && ack.rooms.every((name) => previous.has(name));
    const isResumed = replayed === "resumed" && ack.complete && isUnchanged && added.size === previous.size;
    if (!isResumed && (replayed === "resumed" || added.size || !isUnchanged)) subscription.markStale();
    const depth = replayed === "resumed" ? 0 : replayed;
    subscription.rooms = new Map();
    for (const name of ack.rooms) {
      const room = (isResumed ? previous : this.rooms).get(name) ?? new Room(depth, ack.complete, Boolean(ack.conflated));
      this.rooms.set(name, room);
      subscription.rooms.set(name, room);
    }
    subscription.state = "joined";
    subscription.ack = ack;
    subscription.failures = 0;
    const received = held.filter(({ rooms }) => rooms.some((name) => added.has(name)));
    for (const event of received) {
      for (const name of event.rooms) if (added.has(name)) this.rooms.get(name)?.add(event);
      subscription.deliver(event);
    }
    if (replayed === subscription.depth) this.startListeners(subscription, received, added);
    this.handleLostRooms(ack.lost ?? [], "removed");
  }

  private handleRefusal(subscription: Subscription, error: ClientError): void {
    if (isTemporary(error)) {
      const retry = (): void => {
        subscription.cancelRetry();
        this.advance();
      };
      subscription.retryTimer = setTimeout(retry, retryDelayMs(error, subscription.failures++));
    } else {
      subscription.state = "refused";
    }
    for (const listener of [...subscription.listeners]) {
      if (subscription.failures <= 1) listener.resetIfStale();
      listener.report(error);
    }
  }

  /** Starts the waiting listeners, or leaves the rooms if only a new join can get their history. */
  private startListeners(subscription: Subscription, received: RoomEvent[] = [], added?: Set<string>): void {
    const { ack, rooms, depth, channel, params } = subscription;
    if (!ack || subscription.waiting.length === 0) return;
    const hasHistory = [...rooms].every(([name, room]) => added?.has(name) || room.canReplay(depth));
    if (hasHistory || subscription.hasRejoined) return subscription.start(ack, received, hasHistory);
    subscription.hasRejoined = true;
    this.leave(channel, params, ack.rooms);
  }

  /** Leaves the rooms of a subscription without listeners, except those that others need. */
  private release(key: string, subscription: Subscription): void {
    const isNeeded = (room: string): boolean => this.all.some(({ listeners, rooms }) => listeners.size && rooms.has(room));
    const unused = this.joinedRooms(subscription).filter((room) => !isNeeded(room));
    if (unused.length) {
      const params = subscription.ack?.rooms.some(isNeeded) ? subscription.paramsFor(unused) : subscription.params;
      if (!params) return;
      this.leave(subscription.channel, params, unused);
    }
    subscription.cancelRetry();
    this.byKey.delete(key);
  }

  private leave(channel: string, params: Params, rooms: string[]): void {
    this.leaving = { channel, params };
    for (const room of rooms) this.rooms.delete(room);
    for (const subscription of this.all.filter((candidate) => candidate.hasAny(rooms))) {
      if (subscription.state === "joined") subscription.state = "pending";
      subscription.markStale();
    }
  }

  private sendUnsubscribe(channel: string, params: Params): void {
    const retry = (): void => {
      this.leaveTimer = undefined;
      this.advance();
    };
    this.request(`unsubscribe:${channel}`, [params], (reply) => {
      if (!reply.ok && isTemporary(reply.error)) this.leaveTimer = setTimeout(retry, retryDelayMs(reply.error, 1));
      else this.leaving = undefined;
    });
  }

  private joinedRooms({ rooms }: Subscription): string[] {
    return [...rooms.keys()].filter((name) => rooms.get(name) === this.rooms.get(name));
  }

  private route(event: RoomEvent): void {
    const known = event.rooms.filter((name) => this.rooms.has(name));
    if (known.length < event.rooms.length) this.held?.push(event);
    for (const name of known) this.rooms.get(name)?.add(event);
    for (const subscription of this.all) if (subscription.hasAny(known)) subscription.deliver(event);
  }

  private handleLostRooms(lost: string[], code: string): void {
    const known = lost.filter((name) => this.rooms.delete(name));
    for (const subscription of this.all) {
      const rooms = known.filter((name) => subscription.rooms.delete(name));
      if (rooms.length === 0) continue;
      if (subscription.state === "joined") subscription.state = code === "forbidden" ? "refused" : "removed";
      if (subscription.rooms.size === 0) subscription.markStale();
      for (const listener of [...subscription.listeners]) listener.report({ code, message: `no longer in ${rooms.join(", ")}`, rooms });
    }
  }
}

function isTemporary({ code }: ClientError): boolean {
  return code === "rate_limited" || code === "unavailable";
}

function retryDelayMs({ retryAfter }: ClientError, failures: number): number {
  const delay = retryAfter ? retryAfter * 1000 : Math.min(500 * 2 ** failures, MAX_RETRY_DELAY_MS);
  return delay + Math.random() * 500;
}
