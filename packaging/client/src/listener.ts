// The handlers of one `subscribe` call, and the order in which they run.
import type { RoomEvent } from "./room.js";
import type { Ack, ClientError, SubscribeOptions } from "./types.js";

export class Listener {
  /** A `stale` listener may have missed events, and needs a reset before it gets any more. */
  private state: "new" | "live" | "stale" | "closed" = "new";
  private loading?: AbortController;

  constructor(
    private readonly handlers: SubscribeOptions,
    private readonly onUnhandledError: (error: ClientError) => void,
  ) {}

  get isLive(): boolean {
    return this.state === "live";
  }

  start(ack: Ack, earlier: RoomEvent[]): void {
    this.resetIfStale();
    if (this.state === "closed") return;
    this.state = "live";
    const { signal } = (this.loading = new AbortController());
    for (const event of earlier) this.deliver(event);
    for (const { value, code } of ack.rejected) this.report({ code, message: `${JSON.stringify(value)} was rejected` });
    if (this.isLive) void this.call(() => this.handlers.onSubscribed?.({ ...ack, signal }), signal);
  }

  deliver({ name, args }: RoomEvent): void {
    if (this.isLive) void this.call(() => this.handlers.onEvent?.(name, ...args));
  }

  markStale(): void {
    if (this.isLive) this.state = "stale";
    this.loading?.abort();
  }

  resetIfStale(): void {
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
    this.state = "closed";
    this.loading?.abort();
  }

  /** Runs a handler at once, so that its failure affects no other listener. */
  private async call(handler: () => unknown, signal?: AbortSignal): Promise<void> {
    try {
      await handler();
    } catch (cause) {
      if (!signal?.aborted) this.report({ code: "handler_failed", message: String(cause), cause });
    }
  }
}
