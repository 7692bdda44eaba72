// Reads a stream's events, which docs/streams.md describes, as a ReadableStream.
import type { ClientError, Handle, Subscribed, SubscribeOptions } from "./types.js";

/** A writer sends an event at least every 3 s. After this silence, a request checks that the room can be reached. */
const SILENCE_BEFORE_PROBE_MS = 10_000;
/** The time that a writer then has, because it may have waited for the same node. */
const SILENCE_AFTER_PROBE_MS = 5000;
const RETRIED_CODES = ["unavailable", "rate_limited", "subscription_limit"];

const MESSAGES = {
  failed: "the stream's writer has failed",
  stopped: "the stream was stopped",
  abandoned: "the stream's writer is gone",
  not_found: "the stream has expired, or has not started",
  incomplete: "a part of the stream is gone; the channel's window and max_entries must cover a whole stream",
  invalid_stream: "the room has an event that does not follow the format of streams",
  invalid_params: "a stream needs a subscription to exactly one room",
  user_changed: "the stream's room belongs to another login",
};

/** Why a stream has ended without finishing. docs/streams.md lists the codes. */
export class StreamError extends Error {
  override readonly name = "StreamError";

  constructor(
    readonly code: string,
    message: string,
  ) {
    super(message);
  }
}

export class StreamReader<Chunk> {
  readonly stream: ReadableStream<Chunk>;
  private readonly subscription: Handle;
  /** Kept here, because an error would discard the ReadableStream's own queue. */
  private unread: Chunk[] = [];
  /** Number of chunks so far. Absent until the writer's first event. */
  private count?: number;
  private room?: string;
  /** The earlier events of a subscription, until its room is known. */
  private held?: [string, unknown[]][] = [];
  private ending?: { error?: StreamError };
  private wake?: () => void;
  private timer?: ReturnType<typeof setTimeout>;
  private probe?: Handle;

  constructor(
    private readonly subscribe: (options: SubscribeOptions) => Handle,
    private readonly events: { onEnd(): void; onError(error: ClientError): void },
  ) {
    const source: UnderlyingDefaultSource<Chunk> = { pull: (controller) => this.pull(controller), cancel: () => this.end() };
    this.stream = new ReadableStream(source, { highWaterMark: 0 });
    this.subscription = subscribe({
      all: true,
      onEvent: (name, ...args) => (this.held ? this.held.push([name, args]) : this.handleEvent(name, args)),
      onReset: () => (this.held = []),
      onSubscribed: (subscribed) => this.handleSubscribed(subscribed),
      onStatus: () => this.watchSilence(),
      onError: (error) => this.handleError(error),
    });
  }

  /** Ends the stream after the chunks that have arrived. */
  end(error?: StreamError): void {
    if (this.ending) return;
    this.ending = { error };
    this.subscription.close();
    this.watchSilence();
    this.wake?.();
    this.events.onEnd();
  }

  private fail(code: keyof typeof MESSAGES): void {
    this.end(new StreamError(code, MESSAGES[code]));
  }

  private async pull(controller: ReadableStreamDefaultController<Chunk>): Promise<void> {
    while (this.unread.length === 0 && !this.ending) await new Promise<void>((resolve) => (this.wake = resolve));
    const { unread } = this;
    this.unread = [];
    // After a cancellation, these calls throw into a stream that ignores it.
    for (const chunk of unread) controller.enqueue(chunk);
    if (unread.length > 0) return;
    if (this.ending?.error) throw this.ending.error;
    controller.close();
  }

  private handleSubscribed({ rooms }: Subscribed): void {
    if (rooms.length !== 1) return this.fail("invalid_params");
    if (rooms[0] !== (this.room ??= rooms[0])) return this.fail("user_changed");
    for (const [name, args] of this.held ?? []) this.handleEvent(name, args);
    this.held = undefined;
  }

  private handleEvent(name: string, args: unknown[]): void {
    if (this.ending) return;
    if (name === "chunks") this.handleChunks(args[0], args[1]);
    else if (name === "end") this.handleEnd(Object(args[0]));
  }

  private handleChunks(index: unknown, chunks: unknown): void {
    if (typeof index !== "number" || !Array.isArray(chunks)) return this.fail("invalid_stream");
    const count = this.count ?? 0;
    if (index > count) return this.fail("incomplete");
    // A reset or a retry repeats chunks.
    for (const chunk of chunks.slice(count - index)) this.unread.push(chunk);
    this.count = Math.max(count, index + chunks.length);
    this.wake?.();
    this.watchSilence();
  }

  private handleEnd({ outcome, count }: { outcome?: unknown; count?: unknown }): void {
    if (outcome === "failed" || outcome === "stopped") this.fail(outcome);
    else if (outcome !== "finished" || typeof count !== "number") this.fail("invalid_stream");
    else if (count !== (this.count ?? 0)) this.fail("incomplete");
    else this.end();
  }

  private handleError(error: ClientError): void {
    if (!RETRIED_CODES.includes(error.code)) this.end(new StreamError(error.code, error.message));
    // A failover passes by itself, whereas a limit may need raising.
    else if (error.code !== "unavailable") this.events.onError(error);
  }

  /** Starts the wait for the writer's next event. Silence proves nothing while this client or the room is out of reach. */
  private watchSilence(): void {
    clearTimeout(this.timer);
    this.probe?.close();
    this.probe = undefined;
    if (this.subscription.status !== "live") return;
    const giveUp = (): void => this.fail(this.count === undefined ? "not_found" : "abandoned");
    const onSubscribed = (): void => {
      this.probe?.close();
      this.timer = setTimeout(giveUp, SILENCE_AFTER_PROBE_MS);
    };
    const probe = (): void => void (this.probe = this.subscribe({ last: 1, onSubscribed, onError: (error) => this.handleError(error) }));
    this.timer = setTimeout(probe, SILENCE_BEFORE_PROBE_MS);
  }
}
