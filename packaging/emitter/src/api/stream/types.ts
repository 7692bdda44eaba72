/** Public types of streams. */

/** Each chunk is a string or another JSON value. */
export type Chunks = AsyncIterable<unknown> | Iterable<unknown> | ReadableStream<unknown>;

/** A function is called once the stream has started. Its signal aborts when no more chunks are wanted. */
export type StreamSource = Chunks | PromiseLike<Chunks> | ((signal: AbortSignal) => Chunks | PromiseLike<Chunks>);

export type StreamOutcome = "finished" | "failed" | "stopped";

export interface RoomOptions {
  namespace?: string;
}

export interface StreamOptions extends RoomOptions {
  /** Receives the error of the source or the node that has made the stream fail. Default: logs. */
  onError?: (error: unknown) => void;
}

export interface Stream {
  /** Resolves when the stream is over, and never rejects unless `onError` throws. */
  ended: Promise<StreamOutcome>;
}
