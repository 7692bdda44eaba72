/** Sends the events of all streams together, so that the number of requests does not grow with theirs. */
import { BatchCall, EmitCall } from "../calls";
import { ApiError } from "../error";
import type { EncodedEmit } from "../request";
import type { Accepted } from "../types";

const INTERVAL_MS = 50;
const MAX_BATCH_EMITS = 1000;
/** A longer event leaves alone, so that no other stream fails if the node refuses its request. */
const MAX_BATCH_LENGTH = 256 * 1024;

type Result = Accepted | ApiError;

interface Entry {
  encode(): EncodedEmit;
  settle(result: Result): void;
}

export class Batcher {
  /** At most one entry for each stream. */
  private readonly waiting: Entry[] = [];
  private flushedAt = -Infinity;

  constructor(private readonly run: (call: BatchCall) => Promise<{ results: Result[] }>) {}

  /** Resolves once the node has the event. `encode` is called when its batch leaves. */
  async send(encode: () => EncodedEmit): Promise<void> {
    if (this.waiting.length === 0) setTimeout(() => this.flush(), Math.max(this.flushedAt + INTERVAL_MS - performance.now(), 0));
    const result = await new Promise<Result>((settle) => this.waiting.push({ encode, settle }));
    if (result instanceof ApiError) throw result;
  }

  private flush(): void {
    this.flushedAt = performance.now();
    let batch = new Map<Entry, EmitCall>();
    let length = 0;
    for (const entry of this.waiting.splice(0)) {
      const emit = entry.encode();
      if (batch.size === MAX_BATCH_EMITS || (batch.size > 0 && length + emit.json.length > MAX_BATCH_LENGTH)) {
        void this.sendBatch(batch);
        [batch, length] = [new Map(), 0];
      }
      batch.set(entry, new EmitCall(emit));
      length += emit.json.length;
    }
    void this.sendBatch(batch);
  }

  private async sendBatch(batch: Map<Entry, EmitCall>): Promise<void> {
    const [entries, call] = [[...batch.keys()], new BatchCall([...batch.values()])];
    const { results } = await this.run(call).catch((error: ApiError) => ({ results: error.results ?? entries.map(() => error) }));
    for (const [index, entry] of entries.entries()) entry.settle(results[index] as Result);
  }
}
