import type { Session } from "socket.io-adapter";
import { PacketType } from "socket.io-parser";
import type { Cluster } from "./cluster";
import { MessageType } from "./cluster-messages";
import type { PacketCodec } from "./packet-codec";
import { offsetOf, RecoveryLog } from "./recovery-log";
import { decodeRoom, encodeRoom } from "./room-names";
import type { Packet } from "./words";

/** Socket.IO's default for `maxDisconnectionDuration`. */
const DEFAULT_WINDOW_MS = 120_000;

/** Longest delay that a timer supports. */
const MAX_TIMER_MS = 2 ** 31 - 1;

export interface SavedSession extends Omit<Session, "missedPackets"> {
  /** The user whom the node had authenticated, and who alone may restore the session. */
  user?: string;
}

interface StoredSession {
  session: SavedSession;
  /** Keys of the session's rooms. */
  keys: string[];
  expiry: NodeJS.Timeout;
}

interface FoundSession {
  keys?: string[];
}

interface ClaimedSession {
  session?: SavedSession;
  missed: Packet[];
}

/**
 * `connectionStateRecovery` for one namespace. The server that has lost a client keeps its session and logs the events
 * of its rooms. If the client reconnects to another server, that one claims both.
 */
export class Recovery {
  readonly log: RecoveryLog;
  private readonly sessions = new Map<string, StoredSession>();

  constructor(
    private readonly nsp: string,
    private readonly cluster: Cluster,
    private readonly codec: PacketCodec,
    private readonly windowMs = DEFAULT_WINDOW_MS,
  ) {
    this.log = new RecoveryLog(windowMs);
  }

  persist(session: SavedSession, keys: string[]): void {
    this.forget(session.pid);
    const expiry = setTimeout(() => this.forget(session.pid), Math.min(this.windowMs, MAX_TIMER_MS)).unref();
    this.sessions.set(session.pid, { session, keys, expiry });
  }

  async restore(pid: string, offset: string): Promise<Session | null> {
    // A server that does not respond leaves the client unrecovered, which it must be able to handle.
    if (!this.sessions.has(pid) && this.cluster.canReachOthers) await this.claim(pid, offset).catch(() => undefined);
    return this.restoreLocally(pid, offset);
  }

  /** Responds to another server's `FindSession`. */
  find(pid: string): FoundSession {
    return { keys: this.sessions.get(pid)?.keys };
  }

  /** Responds to another server's `ClaimSession`. */
  handOver(pid: string, offset: string): ClaimedSession {
    const restored = this.restoreLocally(pid, offset);
    this.forget(pid);
    if (!restored) return { missed: [] };
    const { missedPackets, ...session } = restored;
    const encode = (data: unknown[]): Packet => this.codec.toLink(this.codec.encodeForClients({ type: PacketType.EVENT, data }));
    return { session: { ...session, rooms: session.rooms.map(encodeRoom) }, missed: missedPackets.map(encode) };
  }

  private restoreLocally(pid: string, offset: string): Session | null {
    const stored = this.sessions.get(pid);
    const position = stored && this.log.positionAfter(stored.session.sid, offset);
    if (!stored || position === undefined) return null;
    const { log } = this;
    return {
      ...stored.session,
      // Read when the socket is created. More events can arrive until then, in the same batch as the client's CONNECT.
      get missedPackets() {
        return log.eventsFrom(position, stored.session.sid, stored.keys);
      },
    };
  }

  /** Moves a session here. Each event is in one of the two servers' logs. */
  private async claim(pid: string, offset: string): Promise<void> {
    const isFinal = ({ keys }: FoundSession): boolean => keys !== undefined;
    const holder = (await this.cluster.request(this.nsp, MessageType.FindSession, { pid }, { isFinal })).find(isFinal);
    if (!holder?.keys) return;
    const { keys, from: to } = holder;
    const claimedAt = this.log.position;
    const [claimed] = await this.cluster.request<ClaimedSession>(this.nsp, MessageType.ClaimSession, { pid, offset }, { to });
    if (!claimed?.session) return;
    const { session } = claimed;
    const missed = claimed.missed.map((packet) => this.codec.decode(packet));
    const known = new Set([offset, ...missed.map(offsetOf)]);
    const later = this.log.eventsFrom(claimedAt, session.sid, keys).filter((data) => !known.has(offsetOf(data)));
    this.log.addImported(session.sid, offset, [...missed, ...later]);
    this.persist({ ...session, rooms: session.rooms.map(decodeRoom) }, keys);
  }

  forget(pid: string): void {
    const stored = this.sessions.get(pid);
    if (!stored) return;
    this.sessions.delete(pid);
    clearTimeout(stored.expiry);
  }
}
