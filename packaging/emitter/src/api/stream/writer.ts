/** Moves the chunks of one source into a stream's room, until either of them ends. */
import { ApiError, isOutage } from "../error";
import { encodeJson } from "../request";
import type { Batcher } from "./batcher";
import type { StreamLog } from "./log";
import type { StopWatcher } from "./stop-watcher";
import type { Stream, StreamOutcome, StreamSource } from "./types";

/** Leaves time for a failover before readers give up, after 15 s. */
const HEARTBEAT_INTERVAL_MS = 3000;
/** The source waits while this much JSON is unsent. */
const MAX_PENDING_LENGTH = 32 * 1024;

export class StreamWriter {
  private readonly controller = new AbortController();
  private pending: string[] = [];
  private pendingLength = 0;
  private hasSourceEnded = false;
  private failure?: { error: unknown };
  private wakeSender?: () => void;
  private wakeSource?: () => void;

  constructor(
    private readonly log: StreamLog,
    private readonly batcher: Batcher,
  ) {}

  /** Resolves once the stream has begun. */
  async start(stops: StopWatcher, source: StreamSource, onError: (error: unknown) => void): Promise<Stream> {
    // An earlier stop is found by the start.
    const unwatch = await stops.watch(this.log.target, () => this.stop());
    try {
      await this.log.start();
    } catch (error) {
      unwatch();
      throw error;
    }
    if (this.log.outcome) this.stop();
    return { ended: this.run(source, unwatch, onError) };
  }

  private async run(source: StreamSource, unwatch: () => void, onError: (error: unknown) => void): Promise<StreamOutcome> {
    // Not awaited, because a source that ignores its signal may never yield again.
    void this.consume(source);
    let isReachable = true;
    try {
      await this.sendChunks();
    } catch (error) {
      isReachable = !isOutage(error);
      this.failure ??= { error };
      this.abort(error);
    }
    unwatch();
    if (isReachable && !this.log.outcome) await this.sendEnd();
    if (this.failure) onError(this.failure.error);
    return this.log.outcome ?? (this.failure ? "failed" : "finished");
  }

  private stop(): void {
    this.log.outcome = "stopped";
    this.abort(new DOMException("the stream was stopped", "AbortError"));
  }

  private abort(reason: unknown): void {
    this.controller.abort(reason);
    this.wakeSender?.();
    this.wakeSource?.();
  }

  private async consume(source: StreamSource): Promise<void> {
    const { signal } = this.controller;
    try {
      if (typeof source === "function") signal.throwIfAborted();
      const chunks = await (typeof source === "function" ? source(signal) : source);
      if (!(Symbol.asyncIterator in Object(chunks) || Symbol.iterator in Object(chunks))) {
        throw new ApiError("invalid_params", "a stream's source must be an iterable or a ReadableStream, or return one");
      }
      // Unlike iteration, a pipe also cancels a stream that is silent.
      if (chunks instanceof ReadableStream) await chunks.pipeTo(new WritableStream({ write: (chunk) => this.write(chunk) }), { signal });
      else for await (const chunk of chunks) await this.write(chunk);
    } catch (error) {
      if (!signal.aborted) this.failure ??= { error };
      this.controller.abort(error);
    }
    this.hasSourceEnded = true;
    this.wakeSender?.();
  }

  private async write(chunk: unknown): Promise<void> {
    this.controller.signal.throwIfAborted();
    if (ArrayBuffer.isView(chunk) || chunk instanceof ArrayBuffer) {
      throw new ApiError("invalid_params", "a chunk must be text or JSON; pipe bytes through a TextDecoderStream");
    }
    const json = encodeJson(chunk);
    this.pending.push(json);
    this.pendingLength += json.length;
    this.wakeSender?.();
    if (this.pendingLength >= MAX_PENDING_LENGTH) await new Promise<void>((resolve) => (this.wakeSource = resolve));
    this.controller.signal.throwIfAborted();
  }

  /** Keeps one event in flight, and so the chunks in order through retries. An event without chunks is a heartbeat. */
  private async sendChunks(): Promise<void> {
    const isOver = (): boolean => Boolean(this.log.outcome) || (this.hasSourceEnded && this.pending.length === 0);
    while (!isOver()) {
      if (this.pending.length === 0) await this.waitForSource();
      if (!isOver()) await this.batcher.send(() => this.log.encodeChunks(this.takePending()));
    }
  }

  private async waitForSource(): Promise<void> {
    const { promise, resolve } = Promise.withResolvers<void>();
    const timer = setTimeout((this.wakeSender = resolve), HEARTBEAT_INTERVAL_MS);
    await promise;
    clearTimeout(timer);
    this.wakeSender = undefined;
  }

  private takePending(): string[] {
    const { pending } = this;
    [this.pending, this.pendingLength] = [[], 0];
    this.wakeSource?.();
    return pending;
  }

  private async sendEnd(): Promise<void> {
    try {
      await this.log.end(this.failure ? "failed" : "finished");
      // A stop may have come first.
      await this.log.readOutcome();
    } catch (error) {
      this.failure ??= { error };
    }
  }
}
