import { createHash, randomBytes } from "node:crypto";
import type { SocketId } from "socket.io-adapter";
import { type Target, WHOLE_NAMESPACE } from "./room-names";

/** Interval at which expired events are removed, as in Socket.IO. */
const SWEEP_INTERVAL_MS = 60_000;

/** The format of offsets, by which an event shows that its sender has added one. */
const OFFSET = /^~[\w-]{18}$/;

const offsetPrefix = `~${randomBytes(6).toString("base64url")}`;
let lastOffsetNumber = 0;

/** An event's name and arguments. The last argument is its offset. */
export type EventData = unknown[];

interface Entry extends Target {
  offset: string;
  loggedAt: number;
  /** Missing in an entry that only marks a position. */
  data?: EventData;
  /** The only socket that the entry applies to, if it was copied from another server's log. */
  owner?: SocketId;
}

/** The recent events of one namespace, in the order in which this process delivered them. */
export class RecoveryLog {
  private entries: Entry[] = [];
  private removedCount = 0;
  private sweepTimer: NodeJS.Timeout | undefined;

  constructor(private readonly retentionMs: number) {}

  /** The number of entries ever added. */
  get position(): number {
    return this.removedCount + this.entries.length;
  }

  /** Appends an offset to an event of this server, and logs it. */
  addOwn(data: EventData, target: Target): void {
    data.push(offsetPrefix + (lastOffsetNumber += 1).toString(36).padStart(10, "0"));
    this.add({ ...target, offset: offsetOf(data), data });
  }

  /** Logs an event from a node. If it has no offset, appends one that all servers derive alike from the emit's id. */
  addReceived(data: EventData, target: Target, emitId: string): void {
    const last = data.at(-1);
    if (data.length < 2 || typeof last !== "string" || !OFFSET.test(last)) {
      data.push(`~${createHash("sha256").update(emitId).digest("base64url").slice(0, 18)}`);
    }
    this.add({ ...target, offset: offsetOf(data), data });
  }

  /** Logs for one socket the events that it has missed since `offset`, according to another server. */
  addImported(owner: SocketId, offset: string, missed: EventData[]): void {
    this.add({ rooms: [], except: [], owner, offset });
    for (const data of missed) this.add({ rooms: [], except: [], owner, offset: offsetOf(data), data });
  }

  /** Returns the position after a socket's offset, or `undefined` if the offset is not in the log. */
  positionAfter(id: SocketId, offset: string): number | undefined {
    for (let index = this.entries.length - 1; index >= 0; index -= 1) {
      const entry = this.entries[index];
      if (entry.offset === offset && (entry.owner ?? id) === id) return this.removedCount + index + 1;
    }
    return undefined;
  }

  /** Returns the events from `position` on for a socket in the rooms with these keys. */
  eventsFrom(position: number, id: SocketId, keys: string[]): EventData[] {
    const joined = new Set([WHOLE_NAMESPACE, ...keys]);
    const isFor = ({ rooms, except, owner }: Entry): boolean => {
      if (owner !== undefined) return owner === id;
      return (rooms.length === 0 || rooms.some((key) => joined.has(key))) && !except.some((key) => joined.has(key));
    };
    const entries = this.entries.slice(Math.max(0, position - this.removedCount));
    return entries.flatMap((entry) => (entry.data && isFor(entry) ? [entry.data] : []));
  }

  /** Forgets all events, so that no earlier offset can be recovered from. */
  clear(): void {
    this.removeFirst(this.entries.length);
  }

  private add(entry: Omit<Entry, "loggedAt">): void {
    this.entries.push({ ...entry, loggedAt: Date.now() });
    this.sweepTimer ??= setInterval(() => this.sweep(), SWEEP_INTERVAL_MS).unref();
  }

  private sweep(): void {
    const oldest = Date.now() - this.retentionMs;
    const firstKept = this.entries.findIndex((entry) => entry.loggedAt >= oldest);
    this.removeFirst(firstKept === -1 ? this.entries.length : firstKept);
  }

  private removeFirst(count: number): void {
    this.entries = this.entries.slice(count);
    this.removedCount += count;
    if (this.entries.length > 0) return;
    clearInterval(this.sweepTimer);
    this.sweepTimer = undefined;
  }
}

export function offsetOf(data: EventData): string {
  return data.at(-1) as string;
}
