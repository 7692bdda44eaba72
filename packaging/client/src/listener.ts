// The handlers of one `subscribe` call, and the order in which they run.
import { applyPresence, type Lists, membersOf, type PresenceData } from "./presence.js";
import type { RoomEvent } from "./protocol.js";
import type { Ack, ClientError, SubscribeOptions, SubscriptionStatus } from "./types.js";

export class Listener {
  status: SubscriptionStatus = "subscribing";
  /** A `stale` listener may have missed events, and needs a reset before it gets any more. */
  private state: "new" | "live" | "stale" | "closed" = "new";
  private loading?: AbortController;
  private lists: Lists = new Map();

  constructor(
    private readonly handlers: SubscribeOptions,
    private readonly onUnhandledError: (error: ClientError) => void,
  ) {}

  get isLive(): boolean {
    return this.state === "live";
  }

  get isClosed(): boolean {
    return this.state === "closed";
  }

  setStatus(status: SubscriptionStatus): void {
    if (this.isClosed || status === this.status) return;
    this.status = status;
    void this.call(() => this.handlers.onStatus?.(status));
  }

  /** `onLoad` learns whether `onSubscribed` has succeeded, unless that is obsolete by then. */
  start(ack: Ack, earlier: RoomEvent[], onLoad: (isLoaded: boolean) => void): void {
    this.markStale();
    this.resetIfStale();
    if (this.state === "closed") return;
    this.state = "live";
    const { signal } = (this.loading = new AbortController());
    for (const event of earlier) this.deliver(event);
    for (const { value, code } of ack.rejected) this.report({ code, message: `${JSON.stringify(value)} was rejected` });
    if (!this.isLive) return;
    const loaded = this.call(() => this.handlers.onSubscribed?.({ ...ack, signal }), signal);
    void loaded.then((isLoaded) => signal.aborted || onLoad(isLoaded));
  }

  deliver({ name, args }: RoomEvent): void {
    if (this.isLive && this.handlers.onPresence && name.startsWith("presence:")) {
      this.setLists(applyPresence(this.lists, name, Object(args[0]) as PresenceData));
    }
    if (this.isLive) void this.call(() => this.handlers.onEvent?.(name, ...args));
  }

  /** Drops the members of rooms that the subscription is no longer in. */
  forgetMembers(rooms = [...this.lists.keys()]): void {
    if (rooms.some((room) => this.lists.has(room))) this.setLists(new Map([...this.lists].filter(([room]) => !rooms.includes(room))));
  }

  markStale(): void {
    if (this.isLive) this.state = "stale";
    this.loading?.abort();
  }

  /** Makes the start begin with a reset, because the state that the page has brought lacks events. */
  markRenderedStateStale(): void {
    if (this.state === "new") this.state = "stale";
  }

  resetIfStale(): void {
    if (this.state === "stale") this.forgetMembers();
    if (this.state === "stale") void this.call(() => this.handlers.onReset?.());
  }

  report(error: ClientError): void {
    if (this.state === "closed") return;
    try {
      (this.handlers.onError ?? this.onUnhandledError)(error);
    } catch (cause) {
      console.error(cause);
    }
  }

  close(): void {
    this.state = this.status = "closed";
    this.loading?.abort();
  }

  private setLists(lists: Lists): void {
    if (lists === this.lists || this.isClosed) return;
    this.lists = lists;
    void this.call(() => this.handlers.onPresence?.(membersOf(lists)));
  }

  /** Runs a handler at once, so that its failure affects no other listener. Resolves to whether it succeeded. */
  private async call(handler: () => unknown, signal?: AbortSignal): Promise<boolean> {
    try {
      await handler();
      return true;
    } catch (cause) {
      if (!signal?.aborted) this.report({ code: "handler_failed", message: String(cause), cause });
      return false;
    }
  }
}
