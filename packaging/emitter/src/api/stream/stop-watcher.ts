/** Looks for the stops of many streams with one poll. The Python package has the same in `stream/stop_watcher.py`. */
import { ApiError } from "../error";
import { PAGE_SIZE, stopRoomOf, type StreamApi, type Target } from "./log";

/** Leaves time for the requests within the second in which a stop takes effect. */
const POLL_INTERVAL_MS = 500;

interface Listener {
  room: string;
  onStop(): void;
}

interface Watch {
  /** Resolves to the offset from which the room is read, if it is recoverable. */
  offset: Promise<string | undefined>;
  listeners: Set<Listener>;
}

export class StopWatcher {
  private readonly watches = new Map<string, Watch>();

  constructor(private readonly api: StreamApi) {}

  /** Reports later stops until the returned function is called. Without a recoverable stop room, it polls the stream's own. */
  async watch(target: Target, onStop: () => void): Promise<() => void> {
    const listener = { room: target.room, onStop };
    const listeners = (await this.join({ ...target, room: stopRoomOf(target.room) }, listener)) ?? (await this.join(target, listener));
    return () => void listeners?.delete(listener);
  }

  private async join(target: Target, listener: Listener): Promise<Set<Listener> | undefined> {
    const key = JSON.stringify(target);
    let watch = this.watches.get(key);
    if (!watch) {
      watch = { offset: this.api.emit({ ...target, event: "watch" }).then(({ offset }) => offset), listeners: new Set() };
      this.watches.set(key, watch);
      void this.run(key, target, watch);
    }
    watch.listeners.add(listener);
    return (await watch.offset) ? watch.listeners : undefined;
  }

  private async run(key: string, target: Target, { offset, listeners }: Watch): Promise<void> {
    let after = await offset.catch(() => undefined);
    const isRecoverable = Boolean(after);
    while (isRecoverable && listeners.size > 0) {
      await new Promise((resolve) => setTimeout(resolve, POLL_INTERVAL_MS));
      if (listeners.size > 0) after = await this.poll(target, after, listeners);
    }
    this.watches.delete(key);
  }

  /** Returns the next offset. Ignores errors, because a lasting one also fails the streams' writes. */
  private async poll({ room, namespace }: Target, after: string | undefined, listeners: Set<Listener>): Promise<string | undefined> {
    try {
      const { events, upTo, next } = await this.api.history(room, { namespace, after, limit: PAGE_SIZE });
      const stopped = new Set(events.filter(({ event }) => event === "end").map(({ except }) => except[0] ?? room));
      for (const listener of listeners) if (stopped.has(listener.room)) listener.onStop();
      return next === null ? upTo : await this.poll({ room, namespace }, upTo, listeners);
    } catch (error) {
      return error instanceof ApiError && error.code === "gone" ? undefined : after;
    }
  }
}
