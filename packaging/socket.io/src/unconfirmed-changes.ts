import { RESERVED } from "./room-names";
import { DISCONNECT, type Emit, type ToNode } from "./words";

/** Time for which changes are collected for one confirmation. */
const BATCH_MS = 20;

/** Joins, leaves and disconnects that one `sync` confirms. */
export interface ChangeBatch {
  joined: Set<string>;
  left: Set<string>;
  hasDisconnect: boolean;
  isConfirmed: boolean;
}

interface SyncedLink {
  node: object | undefined;
  afterSync(callback: () => void): void;
}

/**
 * The changes of sockets that one connection's node may not have applied. They are lost with the link, so a resend of a
 * later emit would reach the clients that they remove or exclude.
 */
export class UnconfirmedChanges {
  /** At most two: one that awaits its confirmation, and `open`. */
  private readonly batches: ChangeBatch[] = [];
  private open: ChangeBatch | undefined;
  private readonly node: object | undefined;

  constructor(private readonly link: SyncedLink) {
    this.node = link.node;
  }

  track(message: ToNode): void {
    if ("join" in message) this.add(message.join.rooms, [], false);
    else if ("leave" in message) this.add([], message.leave.rooms, false);
    else if ("action" in message) this.add(message.action.join ?? [], message.action.leave ?? [], Boolean(message.action.disconnect));
    else if ("packet" in message && message.packet.p[0].startsWith(DISCONNECT)) this.add([], [], true);
  }

  /** Returns the last batch that may keep a client from getting `emit`. */
  findRestricting({ rooms, except }: Emit): ChangeBatch | undefined {
    const restricts = ({ joined, left, hasDisconnect }: ChangeBatch): boolean =>
      hasDisconnect || rooms.some((room) => left.has(room)) || except.some((room) => joined.has(room) && !room.startsWith(RESERVED));
    return this.batches.filter(restricts).at(-1);
  }

  private add(joined: string[], left: string[], isDisconnect: boolean): void {
    if (!this.open) {
      this.open = { joined: new Set(), left: new Set(), hasDisconnect: false, isConfirmed: false };
      if (this.batches.push(this.open) === 1) this.confirmSoon(this.open);
    }
    for (const room of joined) this.open.joined.add(room);
    for (const room of left) this.open.left.add(room);
    this.open.hasDisconnect ||= isDisconnect;
  }

  private confirmSoon(batch: ChangeBatch): void {
    const onSynced = (): void => {
      if (this.link.node !== this.node) return;
      batch.isConfirmed = true;
      this.batches.shift();
      if (this.open) this.confirmSoon(this.open);
    };
    setTimeout(() => {
      if (this.link.node !== this.node) return;
      this.open = undefined;
      this.link.afterSync(onSynced);
    }, BATCH_MS).unref();
  }
}
