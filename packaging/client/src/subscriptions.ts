// Sends the requests that subscriptions need, routes events to them, and leaves unused rooms.
import type { Socket } from "socket.io-client";
import type { Listener } from "./listener.js";
import { Liveness } from "./liveness.js";
import { holdOfflineEmits } from "./offline-emits.js";
import { OwnPresence } from "./own-presence.js";
import { LEAVE_EVENT, MAX_BATCH_SIZE, parseEvent, type Reply, type RoomEvent, SET_PRESENCE_EVENT } from "./protocol.js";
import { Replay } from "./replay.js";
import { Subscription } from "./subscription.js";
import type { ClientError, Handle, Params, SubscribeOptions } from "./types.js";

const UNSUPPORTED = { code: "unsupported", message: "the node is too old for this client" };

/** A request in flight, which equal subscriptions share. */
interface Request {
  need: Subscription["need"];
  subscriptions: Subscription[];
  /** The events that are marked for this request. Absent if it only joins the rooms. */
  replay?: Replay;
  /** Rooms that were left or forbidden meanwhile. The request is repeated if it turns out to have any. */
  left: Set<string>;
  hasOldLogin?: boolean;
}

export class Subscriptions {
  readonly presence = new OwnPresence(
    (argument, onReply) => this.liveness.request(SET_PRESENCE_EVENT, [argument], onReply),
    () => this.schedule(),
  );
  private readonly all = new Set<Subscription>();
  private readonly requests = new Map<number, Request>();
  /** Rooms that requests have joined. */
  private readonly joined = new Set<string>();
  /** The rooms of each unacknowledged leave. */
  private readonly leaves = new Set<string[]>();
  private readonly liveness: Liveness;
  private readonly sendOfflineEmits: () => void;
  /** Subscriptions that have waited for an answer since the connection began. */
  private restoring: Subscription[] = [];
  private lastRequest = 0;
  private batch = { number: 0, size: 0 };
  private pausedUntil = 0;
  /** Leaving has a reserve beyond the rate limit, and therefore its own pause. */
  private leavesPausedUntil = 0;
  private timer?: ReturnType<typeof setTimeout>;
  private isScheduled = false;

  constructor(
    private readonly socket: Socket,
    /** Called once the subscriptions from before the connection are answered. */
    private readonly onRestored: () => void,
  ) {
    this.liveness = new Liveness(socket, () => this.schedule());
    this.sendOfflineEmits = holdOfflineEmits(socket, this.liveness);
    socket.onAny((name, ...args) => this.route(parseEvent(String(name), args)));
    socket.on("rooms:lost", ({ rooms, reason }) => {
      if (reason === "forbidden") this.forgetRooms(rooms);
      else for (const room of rooms) this.joined.delete(room);
      this.forEach((subscription) => subscription.handleLostRooms(rooms, reason));
    });
  }

  add(channel: string, params: Params, options: SubscribeOptions, listener: Listener): Handle {
    const subscription = new Subscription(channel, params, options, listener, () => this.schedule());
    // A component that remounts stays in its rooms.
    const equal = [...this.all].filter(({ key }) => key === subscription.key);
    for (const [name, state] of equal[0]?.rooms ?? []) subscription.rooms.set(name, { ...state });
    for (const other of equal) other.forgetRemovals();
    this.all.add(subscription);
    this.schedule();
    const { socket } = this;
    return {
      get status() {
        return listener.status;
      },
      get rooms() {
        return socket.connected && listener.isLive && subscription.need !== "resume" ? [...subscription.rooms.keys()] : [];
      },
      report: (error) => listener.report(error),
      close: () => {
        listener.close();
        this.schedule();
      },
    };
  }

  forgetRemovals(): void {
    this.forEach((subscription) => subscription.forgetRemovals());
  }

  handleConnect(isSameLogin: boolean): void {
    if (!this.socket.recovered) this.joined.clear();
    this.pausedUntil = this.leavesPausedUntil = 0;
    this.forEach((subscription) => subscription.handleConnect(this.socket.recovered, isSameLogin));
    this.restoring = [...this.all];
  }

  handleDisconnect(): void {
    for (const room of [...this.leaves].flat()) this.joined.add(room);
    this.leaves.clear();
    this.requests.clear();
    this.presence.handleDisconnect();
    this.schedule();
  }

  handleNewLogin(): void {
    for (const request of this.requests.values()) request.hasOldLogin = true;
    this.forEach((subscription) => subscription.handleNewLogin());
  }

  reset(): void {
    this.forEach((subscription) => {
      subscription.replay = undefined;
      subscription.restart();
      subscription.listener.resetIfStale();
    });
  }

  close(): void {
    this.forEach(({ listener }) => listener.close());
    this.all.clear();
    this.liveness.close();
  }

  private forEach(change: (subscription: Subscription) => void): void {
    [...this.all].forEach(change);
    this.schedule();
  }

  /** Defers the work, so that changes made together go out together. */
  private schedule(): void {
    if (!this.isScheduled) queueMicrotask(() => this.advance());
    this.isScheduled = true;
  }

  private advance(): void {
    this.isScheduled = false;
    clearTimeout(this.timer);
    // An unanswered request is repeated even without a listener, to learn which rooms to leave.
    for (const it of this.all) if (it.listener.isClosed && !it.isUnanswered) this.all.delete(it);
    const now = performance.now();
    this.restoring = this.restoring.filter((it) => it.need && it.dueAt === 0 && !it.listener.isClosed);
    const isRejoined = this.restoring.every((it) => it.isJoined);
    if (isRejoined) this.sendOfflineEmits();
    if (this.liveness.check()) this.sendDue(now, !isRejoined && this.socket.sendBuffer.length > 0);
    for (const it of [...this.all]) it.listener.setStatus(it.status(this.socket.connected));
    if (!this.liveness.check()) return;
    this.presence.send(this.joined);
    if (this.restoring.length === 0 || now < this.pausedUntil) this.onRestored();
  }

  /** `defersHistory` keeps earlier events from delaying the joins that offline emits wait for. */
  private sendDue(now: number, defersHistory: boolean): void {
    // Leaving comes first, because it frees the user's quota of rooms.
    if (now >= this.leavesPausedUntil) this.leaveUnusedRooms();
    const sent = new Set([...this.requests.values()].flatMap((request) => request.subscriptions));
    const waiting = [...this.all].filter((it) => it.need && !sent.has(it));
    const groups = new Map<string, Subscription[]>();
    const isDue = ({ dueAt }: Subscription): boolean => now >= Math.max(dueAt, this.pausedUntil);
    // One request finds out whether there is quota again.
    const polling = waiting.filter((it) => it.lacksQuota && it.dueAt > 0 && isDue(it));
    polling.splice(Math.floor(Math.random() * polling.length), 1);
    for (const subscription of polling) subscription.postpone();
    for (const subscription of waiting.filter(isDue)) {
      if (defersHistory && subscription.needsHistory && subscription.isJoined) continue;
      const key = JSON.stringify([subscription.key, subscription.need, subscription.options]);
      groups.set(key, [...(groups.get(key) ?? []), subscription]);
    }
    for (const group of groups.values()) {
      if (this.socket.connected && this.requests.size < MAX_BATCH_SIZE) this.subscribe(group, defersHistory);
    }
    const times = [this.pausedUntil, this.leavesPausedUntil, ...waiting.map(({ dueAt }) => dueAt)];
    const next = Math.min(...times.filter((time) => time > now));
    if (next < Infinity) this.timer = setTimeout(() => this.schedule(), next - now);
  }

  private leaveUnusedRooms(): void {
    const needed = new Set([...this.all].flatMap((it) => it.neededRooms));
    const rooms = [...this.joined].filter((room) => !needed.has(room));
    if (rooms.length === 0) return;
    this.forgetRooms(rooms);
    const batch = this.nextBatchNumber();
    this.leaves.add(rooms);
    this.send(LEAVE_EVENT, [rooms, { batch }], () => this.leaves.delete(rooms), (reply) => {
      if (reply.ok) return this.forEach((subscription) => subscription.handleFreedQuota());
      for (const room of rooms) this.joined.add(room);
      this.leavesPausedUntil = reply.error.code === "rate_limited" ? endOfPause(reply.error) : Infinity;
    });
  }

  private forgetRooms(rooms: string[]): void {
    for (const room of rooms) {
      this.joined.delete(room);
      for (const { left } of this.requests.values()) left.add(room);
    }
  }

  private subscribe(subscriptions: Subscription[], defersHistory: boolean): void {
    const [first] = subscriptions;
    const { channel, params, need } = first;
    const replay = defersHistory && first.needsHistory ? undefined : new Replay(first.replay);
    const number = ++this.lastRequest;
    const args = [params, { ...(replay ? first.options : first.joinOptions), request: number, batch: this.nextBatchNumber() }];
    const request: Request = { need, subscriptions, replay, left: new Set() };
    if (replay) for (const it of subscriptions) it.replay = replay;
    const wasUnanswered = subscriptions.some((it) => it.isUnanswered);
    for (const it of subscriptions) it.isUnanswered = true;
    this.requests.set(number, request);
    this.send(`subscribe:${channel}`, args, () => this.requests.delete(number), (reply) => {
      for (const it of subscriptions) it.isUnanswered = wasUnanswered && !reply.ok;
      this.handleReply(request, reply);
    });
  }

  private handleReply({ need, subscriptions, replay, left, hasOldLogin }: Request, reply: Reply): void {
    for (const room of reply.rooms ?? []) this.joined.add(room);
    const dueAt = !reply.ok && reply.error.code === "rate_limited" ? endOfPause(reply.error) : undefined;
    // With `rooms`, only the budget for earlier events is used up, and other requests may go on.
    if (dueAt && !reply.rooms) this.pausedUntil = dueAt;
    const hasLeft = reply.rooms?.some((room) => left.has(room));
    // A subscription that gets no answer here is sent again.
    for (const subscription of subscriptions.filter((it) => it.need === need)) {
      const wasPolling = subscription.lacksQuota && subscription.dueAt > 0;
      if (dueAt && reply.rooms) subscription.dueAt = dueAt;
      if (!reply.ok) subscription.handleRefusal(reply.error);
      else if (!reply.states) subscription.handleRefusal(UNSUPPORTED);
      else if (hasLeft) subscription.isJoined = false;
      else if (replay) subscription.handleAck(reply, replay);
      else subscription.handleJoin(reply.rooms);
      if (wasPolling && !subscription.refusal) this.forEach((it) => it.handleFreedQuota());
      if (hasOldLogin) subscription.handleNewLogin();
    }
  }

  /** Requests share a batch while any is in flight. */
  private nextBatchNumber(): number {
    const isIdle = this.requests.size + this.leaves.size === 0;
    if (isIdle || this.batch.size === MAX_BATCH_SIZE) this.batch = { number: this.batch.number + 1, size: 0 };
    this.batch.size++;
    return this.batch.number;
  }

  /** `finish` returns `false` if the request belongs to an earlier connection. */
  private send(name: string, args: unknown[], finish: () => boolean, onReply: (reply: Reply) => void): void {
    this.liveness.request(name, args, (reply) => {
      if (!finish()) return;
      onReply(reply);
      this.schedule();
    });
  }

  private route(event: RoomEvent): void {
    if (event.request === undefined) return this.all.forEach((subscription) => subscription.deliver(event));
    const request = this.requests.get(event.request);
    request?.replay?.add(event);
    if (!request || request.left.size > 0 || request.subscriptions.every((it) => it.isJoined)) return;
    // The node joins all rooms of a request before it replays any.
    for (const it of request.subscriptions) it.isJoined = true;
    this.schedule();
  }
}

function endOfPause({ retryAfter = 1 }: ClientError): number {
  return performance.now() + retryAfter * 1000 + Math.random() * 500;
}
