import { type Link, packetLength } from "./link";
import { mayBeRecoverable } from "./link-order";
import type { ChangeBatch } from "./unconfirmed-changes";
import { type ClusterMessage, copyAttachments, type Emit } from "./words";

/** Limit on the emits that are kept. Further ones are still sent, but cannot be resent. */
const MAX_KEPT_BYTES = 16 << 20;
/** Size with which an emit counts, besides its packet and rooms. */
const EMIT_OVERHEAD_BYTES = 128;
/** Age up to which an emit is resent. Nodes remember its id for at least that long. */
const MAX_RESEND_AGE_MS = 30_000;
/** Time for which unconfirmed emits delay `io.close()`. */
const CLOSE_WAIT_MS = 3000;

/** Reports recoverable events that may not be stored. Unlike other problems of a link, each occurrence is reported. */
export class LostEventsError extends Error {
  readonly code = "TIDINGS_EVENTS_LOST";
}

interface Entry {
  /** Absent if it did not fit. */
  emit: Emit | undefined;
  /** The first of its rooms, for reports. */
  room: string | undefined;
  bytes: number;
  sentAt: number;
  /** Earlier changes of sockets, without which it must not be resent. */
  follows: ChangeBatch | undefined;
  /** The link on which the confirmation is expected, unless that has ended. */
  link: Link | undefined;
}

/** Keeps the emits to recoverable rooms until a node reports them stored, and resends them when the link changes. */
export class UnconfirmedEmits {
  /** By id, in the order of sending. */
  private readonly entries = new Map<string, Entry>();
  private bytes = 0;
  private lastNumber = 0;
  private linkTimer: NodeJS.Timeout | undefined;
  private readonly waiters = new Set<() => void>();

  constructor(
    private readonly serverId: string,
    private readonly report: (error: LostEventsError) => void,
  ) {}

  /** Returns the message to send on `link`, which has an id if the node may store it. */
  track(link: Link, message: ClusterMessage): ClusterMessage {
    if (!("emit" in message)) return message;
    const { emit } = message;
    if (emit.volatile || !mayBeRecoverable(link.node, emit.nsp, emit.rooms)) return message;
    const id = `${this.serverId}.${(this.lastNumber += 1)}`;
    const fits = this.bytes < MAX_KEPT_BYTES;
    const bytes = fits ? EMIT_OVERHEAD_BYTES + packetLength(message) + totalLength(emit.rooms) + totalLength(emit.except) : 0;
    const follows = link.changes?.findRestricting(emit);
    const kept = fits ? { ...emit, p: copyAttachments(emit.p) } : undefined;
    this.entries.set(id, { emit: kept, room: emit.rooms[0], bytes, sentAt: performance.now(), follows, link });
    this.bytes += bytes;
    return { emit: { ...emit, id } };
  }

  onStored(link: Link, id: string, error: string | null): void {
    const entry = this.entries.get(id);
    // After a resend, the new link may still succeed.
    if (!entry || (error !== null && entry.link !== link)) return;
    this.remove(id, entry);
    if (error !== null) this.report(new LostEventsError(`a node has not stored an event for ${entry.room}: ${error}`));
  }

  /** Call before a link's end changes the sender. */
  onDown(link: Link): void {
    for (const entry of this.entries.values()) {
      if (entry.link !== link) continue;
      entry.link = undefined;
      this.linkTimer ??= setTimeout(() => this.giveUpUnlinked(), MAX_RESEND_AGE_MS).unref();
    }
  }

  /** Resends on the link that takes the next emit what other links have not confirmed, so that it keeps its order. */
  resendOn(sender: Link): void {
    const oldest = performance.now() - MAX_RESEND_AGE_MS;
    for (const [id, entry] of this.entries) {
      if (entry.link === sender || !entry.emit || entry.sentAt < oldest || entry.follows?.isConfirmed === false) continue;
      entry.link = sender;
      sender.say({ emit: { ...entry.emit, id, resent: true } });
    }
    this.giveUpUnlinked();
  }

  /** Resolves once all emits are confirmed, or reported as unconfirmed. */
  finish(): Promise<void> {
    if (this.entries.size === 0) return Promise.resolve();
    const startedAt = performance.now();
    return new Promise((resolve) => {
      const end = (): void => {
        clearTimeout(timer);
        this.waiters.delete(end);
        resolve();
        this.giveUp(({ sentAt }) => sentAt <= startedAt);
      };
      const timer = setTimeout(end, CLOSE_WAIT_MS);
      this.waiters.add(end);
    });
  }

  /** Forgets all emits, because the links are closing and bring no further confirmation. */
  close(): void {
    this.giveUpUnlinked();
    for (const [id, entry] of this.entries) this.remove(id, entry);
  }

  private giveUpUnlinked(): void {
    clearTimeout(this.linkTimer);
    this.linkTimer = undefined;
    this.giveUp(({ link }) => !link);
  }

  private giveUp(isLost: (entry: Entry) => boolean): void {
    const lost = [...this.entries].filter(([, entry]) => isLost(entry));
    for (const [id, entry] of lost) this.remove(id, entry);
    if (!lost[0]) return;
    const problem = `gave up on ${lost.length} recoverable event(s) that no node has confirmed, the first for ${lost[0][1].room}`;
    // Not in the middle of a change of links, because a listener may emit.
    process.nextTick(this.report, new LostEventsError(problem));
  }

  private remove(id: string, entry: Entry): void {
    this.entries.delete(id);
    this.bytes -= entry.bytes;
    if (this.entries.size === 0) for (const end of this.waiters) end();
  }
}

function totalLength(names: string[]): number {
  return names.reduce((sum, name) => sum + name.length, 0);
}
