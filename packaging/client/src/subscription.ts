// One `subscribe` call: its position in each room, and what it has to ask the node next.
import type { Listener } from "./listener.js";
import type { RequestAck, RoomEvent, RoomState } from "./protocol.js";
import type { Replay } from "./replay.js";
import type { Ack, ClientError, Params, SubscribeOptions, SubscriptionStatus } from "./types.js";

const RETRY_STEP_MS = 500;
const MAX_RETRY_DELAY_MS = 16_000;
const TEMPORARY_CODES = ["rate_limited", "unavailable", "subscription_limit"];

/** Returns a key that is equal for equal subscriptions, whatever the order of their parameters. */
export function subscriptionKey(channel: string, params: object, options: SubscribeOptions): string {
  const entries = Object.entries(params).sort(([a], [b]) => (a < b ? -1 : 1));
  return JSON.stringify([channel, historyOf(options), entries]);
}

function historyOf({ all, last }: SubscribeOptions): object {
  return all ? { all } : last ? { last } : {};
}

export class Subscription {
  readonly key: string;
  /**
   * `start` gets the earlier events, and `resume` the missed ones. `check` finds out whether there are
   * more rooms now, while events keep arriving.
   */
  need?: "start" | "resume" | "check" = "start";
  /** Time of the next request. `Infinity` waits for a new token or connection. */
  dueAt = 0;
  /** Whether a request may have joined rooms that the client has not been told of. */
  isUnanswered = false;
  rooms = new Map<string, RoomState & { hasList?: boolean }>();
  /** Whether the socket is known to be in the rooms, though their earlier events may be missing. */
  isJoined = false;
  /** The events that have arrived for the current `need`. */
  replay?: Replay;
  /** Rooms that were joined ahead of the request for their earlier events. */
  private joinedAhead: string[] = [];
  private readonly history: object;
  /** The offset of a rendered page, until the subscription has started. */
  private after?: string;
  /** Rooms that a backend has taken from this socket. Absent until the first acknowledgement. */
  private removed?: Set<string>;
  private hasHistory = false;
  private dependsOnLogin = false;
  /** Code of the last refusal, until a request succeeds. */
  refusal?: string;
  private failures = 0;
  private loadFailures = 0;
  private load: "loading" | "live" | "retrying" = "loading";

  constructor(
    readonly channel: string,
    readonly params: Params,
    options: SubscribeOptions,
    readonly listener: Listener,
    private readonly onChange: () => void,
  ) {
    this.key = subscriptionKey(channel, params, options);
    this.history = historyOf(options);
    this.after = options.after || undefined;
    if ("after" in options && !options.after) listener.markRenderedStateStale();
  }

  get needsHistory(): boolean {
    if (this.listener.isClosed) return false;
    return this.need === "resume" || (this.need === "start" && Object.keys(this.initialRange).length > 0);
  }

  private get initialRange(): object {
    return this.after === undefined ? this.history : { after: this.after };
  }

  get neededRooms(): string[] {
    return this.listener.isClosed ? [] : [...this.rooms.keys(), ...this.joinedAhead];
  }

  /** Options of a request without earlier events. */
  get joinOptions(): object {
    return { removed: this.removed && [...this.removed] };
  }

  /** Options of the request that meets the `need`. */
  get options(): object {
    if (!this.needsHistory) return this.joinOptions;
    const offsets = Object.fromEntries([...this.rooms].map(([name, { offset }]) => [name, offset]));
    const range = this.need === "start" ? this.initialRange : { offsets };
    return { ...range, ...this.joinOptions, received: this.replay?.offsets ?? {} };
  }

  get lacksQuota(): boolean {
    return this.refusal === "subscription_limit";
  }

  status(isConnected: boolean): SubscriptionStatus {
    if (this.rooms.size === 0 && this.removed?.size) return "removed";
    if (!isConnected) return "subscribing";
    if (!this.need || this.need === "check") return this.load;
    if (this.dueAt === Infinity) return "refused";
    return this.refusal || this.load === "retrying" ? "retrying" : "subscribing";
  }

  deliver(event: RoomEvent): void {
    if (this.need === "resume") return;
    const room = event.rooms.map((name) => this.rooms.get(name)).find(Boolean);
    if (!room || (event.isRequestedList && room.hasList)) return;
    if (event.name === "presence:here") room.hasList = true;
    if (event.seq !== undefined && event.seq <= (room.seq ?? -1)) return;
    if (event.seq !== undefined || event.offset) [room.seq, room.offset] = [event.seq, event.offset];
    this.listener.deliver(event);
  }

  handleConnect(isRecovered: boolean, isSameLogin: boolean): void {
    const rooms = [...this.rooms.values()];
    for (const room of rooms) room.hasList = false;
    this.dueAt = this.failures = 0;
    this.isJoined &&= isRecovered && (isSameLogin || !this.dependsOnLogin);
    if (isRecovered) {
      if (rooms.some((room) => room.class === "live")) this.restart();
      else this.handleNewLogin();
      return;
    }
    if (!isSameLogin) this.replay = undefined;
    this.joinedAhead = [];
    const isIntact = isSameLogin && this.need !== "start" && !this.removed?.size;
    this.isUnanswered = false;
    this.removed = undefined;
    if (isIntact && this.hasHistory && rooms.every((room) => room.offset)) this.need = "resume";
    else this.restart();
  }

  handleNewLogin(): void {
    if (this.dependsOnLogin) this.need ??= "check";
    if (this.dueAt === Infinity) this.dueAt = 0;
  }

  handleFreedQuota(): void {
    if (this.lacksQuota) this.dueAt = 0;
  }

  postpone(): void {
    this.dueAt = retryTime(this.failures++);
  }

  /** Handles the answer to a request that has left the earlier events for later. */
  handleJoin(rooms: string[]): void {
    [this.isJoined, this.joinedAhead] = [true, rooms];
    // The next request must not undo a removal.
    this.removed ??= new Set();
  }

  handleAck({ states, history, usesClaims, ...ack }: RequestAck, replay: Replay): void {
    const { need, rooms: previous } = this;
    const lost = ack.lost ?? [];
    const kept = states.filter(({ room }) => !lost.includes(room));
    const { events, isComplete } = replay.finish(kept);
    ack.complete &&= isComplete;
    const isUnchanged = kept.length === previous.size && kept.every(({ room }) => previous.has(room));
    if (need !== "check" || !isUnchanged) this.rooms = new Map(kept.map((state) => [state.room, { ...state }]));
    const removed = (this.removed ??= new Set());
    this.hasHistory = Boolean(history);
    this.dependsOnLogin = Boolean(usesClaims) || ack.rejected.some(({ code }) => code === "forbidden");
    this.need = this.refusal = undefined;
    if (ack.rejected.some(({ code }) => code === "subscription_limit")) {
      [this.need, this.refusal, this.dueAt] = ["check", "subscription_limit", retryTime(this.failures++)];
    } else {
      this.failures = 0;
    }
    [this.isJoined, this.joinedAhead, this.replay] = [!this.lacksQuota, [], undefined];
    const hasGap = this.after !== undefined && !ack.complete;
    this.after = undefined;
    if (hasGap) {
      this.discardRenderedState();
    } else if (need === "start") {
      if (kept.length || !lost.length) this.start(ack, events);
    } else if (!isUnchanged || !ack.complete) {
      this.restart();
    } else if (need === "resume") {
      for (const event of events) this.listener.deliver(event);
    }
    this.reportLoss(lost.filter((room) => !removed.has(room)), "removed");
  }

  handleRefusal(error: ClientError): void {
    const isTemporary = TEMPORARY_CODES.includes(error.code);
    if (!isTemporary) [this.isJoined, this.joinedAhead, this.replay] = [false, [], undefined];
    if (!isTemporary && this.need === "resume") return this.restart();
    // A template may have rendered a missing offset as "None". Any other cause recurs without it.
    if (error.code === "invalid_params" && this.after !== undefined) return this.discardRenderedState();
    const isRepeated = isTemporary && this.refusal === error.code;
    this.refusal = error.code;
    // After `rate_limited`, the node names the pause.
    if (error.code !== "rate_limited") this.dueAt = isTemporary ? retryTime(this.failures++) : Infinity;
    if (!isTemporary) this.isUnanswered = false;
    if (!isTemporary && !this.listener.isLive) this.rooms.clear();
    if (isRepeated) return;
    this.listener.resetIfStale();
    this.listener.report(error);
  }

  handleLostRooms(lost: string[], code: string): void {
    // The first acknowledgement on a socket lists the losses that concern it.
    if (!this.removed) return;
    // An acknowledgement does not say why it has lost a room, so that was taken for a removal.
    const rooms = lost.filter((name) => this.rooms.delete(name) || (code === "forbidden" && this.removed?.delete(name)));
    if (rooms.length === 0) return;
    this.replay = undefined;
    if (this.rooms.size === 0) this.listener.markStale();
    if (code === "forbidden") {
      this.dependsOnLogin = true;
      if (this.rooms.size === 0) [this.need, this.dueAt] = ["start", this.need ? this.dueAt : Infinity];
    }
    this.reportLoss(rooms, code);
  }

  /** Joins the removed rooms again, for a refresh or along with an equal subscription that is new. */
  forgetRemovals(): void {
    if (!this.removed?.size) return;
    this.removed = undefined;
    this.isJoined = false;
    this.restart();
  }

  /** Stops the events until the listener has been reset. */
  restart(): void {
    if (this.need !== "start") this.replay = undefined;
    [this.need, this.dueAt] = ["start", 0];
    this.listener.markStale();
  }

  private discardRenderedState(): void {
    this.after = undefined;
    this.listener.markRenderedStateStale();
    this.restart();
  }

  private start(ack: Ack, events: RoomEvent[]): void {
    this.load = "loading";
    this.listener.start(ack, events, (isLoaded) => {
      this.load = isLoaded ? "live" : "retrying";
      if (isLoaded) this.loadFailures = 0;
      else [this.need, this.dueAt, this.replay] = ["start", retryTime(++this.loadFailures), undefined];
      this.onChange();
    });
  }

  private reportLoss(rooms: string[], code: string): void {
    if (code === "removed") for (const room of rooms) this.removed?.add(room);
    this.listener.forgetMembers(rooms);
    if (rooms.length) this.listener.report({ code, message: `no longer in ${rooms.join(", ")}`, rooms });
  }
}

/** Returns a time on a grid, so that retries share a batch. The grid differs between pages. */
export function retryTime(failures: number): number {
  const delay = Math.min(RETRY_STEP_MS * 2 ** failures, MAX_RETRY_DELAY_MS);
  return Math.ceil(performance.now() / delay + 0.5) * delay;
}
