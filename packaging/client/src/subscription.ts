// The state that listeners with the same channel, parameters and history option share.
import type { Listener } from "./listener.js";
import type { Room, RoomEvent } from "./room.js";
import type { Ack, Params, SubscribeOptions } from "./types.js";

/** Returns the number of earlier events that the options ask for. */
export function depthOf({ all, last }: SubscribeOptions): number {
  return all ? Infinity : (last ?? 0);
}

/** Returns a key that is equal for equal subscriptions, whatever the order of their parameters. */
export function subscriptionKey(channel: string, params: Params, options: SubscribeOptions): string {
  const names = Object.keys(params).sort();
  return JSON.stringify([channel, String(depthOf(options)), names.map((name) => [name, params[name]])]);
}

export class Subscription {
  readonly listeners = new Set<Listener>();
  /** `sent` outlasts the request if its acknowledgement is lost. */
  state: "pending" | "sent" | "joined" | "refused" | "removed" = "pending";
  rooms = new Map<string, Room>();
  ack?: Ack;
  /** Offset of the last event, as long as the listeners have missed nothing before it. */
  offset?: string;
  /** Whether the rooms were left to get their history. Keeps two subscriptions from taking turns. */
  hasRejoined = false;
  /** Number of temporary failures in a row. */
  failures = 0;
  retryTimer?: ReturnType<typeof setTimeout>;

  constructor(
    readonly channel: string,
    readonly params: Params,
    readonly depth: number,
  ) {}

  /** Listeners that have yet to get the earlier events. */
  get waiting(): Listener[] {
    return [...this.listeners].filter((listener) => !listener.isLive);
  }

  hasAny(rooms: Iterable<string>): boolean {
    return [...rooms].some((room) => this.rooms.has(room));
  }

  deliver(event: RoomEvent): void {
    if (this.offset || this.state === "joined") this.offset = event.offset ?? this.offset;
    for (const listener of this.listeners) listener.deliver(event);
  }

  /** Starts the waiting listeners with the rooms' kept events and those of `received`. */
  start(ack: Ack, received: RoomEvent[], hasHistory: boolean): void {
    const rooms = [...this.rooms.values()];
    const kept = rooms.flatMap((room) => room.replay(this.depth));
    const events = [...new Set([...kept, ...received])].sort((a, b) => a.sequence - b.sequence);
    const complete = !this.depth || (hasHistory && rooms.every((room) => room.isComplete));
    for (const event of events) this.offset = event.offset ?? this.offset;
    for (const listener of this.waiting) listener.start({ ...ack, complete }, events);
  }

  markStale(): void {
    this.offset = undefined;
    for (const listener of this.listeners) listener.markStale();
  }

  reset(): void {
    this.markStale();
    for (const listener of this.listeners) listener.resetIfStale();
  }

  cancelRetry(): void {
    clearTimeout(this.retryTimer);
    this.retryTimer = undefined;
  }

  /** Returns parameters that name only `rooms`, if the parameters are one list with a room per value. */
  paramsFor(rooms: string[]): Params | undefined {
    const [name, ...others] = Object.keys(this.params);
    const { joined = [], rooms: all = [] } = this.ack ?? {};
    const isList = others.length === 0 && Array.isArray(this.params[name]);
    const isAligned = joined.length === all.length && joined.every((value, index) => all[index].includes(value));
    return isList && isAligned ? { [name]: joined.filter((_, index) => rooms.includes(all[index])) } : undefined;
  }
}
