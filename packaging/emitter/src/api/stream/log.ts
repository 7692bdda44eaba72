/** A stream's room: its events, as docs/streams.md describes them. The Python package has the same in `stream/log.py`. */
import { ApiError } from "../error";
import { type EncodedEmit, encodeJson } from "../request";
import type { Accepted, Emit, History, HistoryQuery } from "../types";
import type { StreamOutcome } from "./types";

/** How long the events of a running stream are retried. Its readers wait through an outage too. */
export const WRITE_TIMEOUT_MS = 60_000;
export const PAGE_SIZE = 1000;

export interface Target {
  room: string;
  namespace?: string;
}

export interface StreamApi {
  emit(emit: Emit, timeoutMs?: number): Promise<Accepted>;
  history(room: string, query: HistoryQuery): Promise<History>;
}

/** Returns the room in which all streams of a channel such as `answer:{user}:{id}` announce their stops. */
export function stopRoomOf(room: string): string {
  return String(room).replaceAll(/:[^:]*/g, ":~");
}

export class StreamLog {
  /** The outcome in the room's first `end`, once that is known. That is the one that readers get. */
  outcome?: StreamOutcome;
  private offset?: string;
  private chunkCount = 0;

  constructor(
    private readonly api: StreamApi,
    readonly target: Target,
  ) {}

  /** Throws unless the room can keep a stream, and has no other. */
  async start(): Promise<void> {
    const id = await this.emit("chunks", [0, []]);
    // Of two writers, the one whose event is first in the room wins. Readers ignore the other's.
    const { events } = await this.read();
    const first = events.find(({ event }) => event === "chunks");
    const isUsed = (first && first.id !== id) || (this.outcome && this.outcome !== "stopped");
    if (isUsed) throw new ApiError("conflict", `${this.target.room} already has a stream; give each stream a new room`);
  }

  /** Encodes the next event. `chunks` are JSON texts. */
  encodeChunks(chunks: string[]): EncodedEmit {
    const id = crypto.randomUUID();
    const fields = encodeJson({ ...this.target, id, event: "chunks" }).slice(0, -1);
    const json = `${fields},"args":[${this.chunkCount},[${chunks.join()}]]}`;
    this.chunkCount += chunks.length;
    return { id, json, ackTimeoutMs: undefined };
  }

  async end(outcome: "finished" | "failed"): Promise<void> {
    const count = outcome === "finished" ? this.chunkCount : undefined;
    await this.emit("end", [{ outcome, count }], WRITE_TIMEOUT_MS);
  }

  async stop(): Promise<void> {
    await this.emit("end", [{ outcome: "stopped" }]);
    const { room, namespace } = this.target;
    // Unlike the data, `except` is shown to no client that might get into the stop room.
    await this.api.emit({ room: stopRoomOf(room), namespace, event: "end", except: room });
  }

  /** Finds the first `end`, unless the room has become unreadable. */
  async readOutcome(): Promise<void> {
    try {
      while ((await this.read()).next !== null && !this.outcome);
    } catch {
      // The writer's own outcome stands.
    }
  }

  /** Returns the event's id. */
  private async emit(event: string, args: unknown[], timeoutMs?: number): Promise<string> {
    const { id, offset } = await this.api.emit({ ...this.target, event, args }, timeoutMs);
    if (!offset) throw new ApiError("invalid_params", `a stream needs a recoverable room, and ${this.target.room} is not one`);
    return id;
  }

  private async read(): Promise<History> {
    const { room, namespace } = this.target;
    const page = await this.api.history(room, { namespace, after: this.offset, limit: PAGE_SIZE });
    this.offset = page.upTo;
    const end = page.events.find(({ event }) => event === "end");
    if (end) this.outcome ??= Object(end.args[0]).outcome;
    return page;
  }
}
