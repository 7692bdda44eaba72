import type { BroadcastOptions } from "socket.io-adapter";
import { PacketType } from "socket.io-parser";
import type { Namespace } from "socket.io-stock";
import type { Cluster } from "./cluster";
import { MessageType } from "./cluster-messages";
import type { Links } from "./links";
import type { LocalDelivery } from "./local-delivery";
import type { DataPacket, PacketCodec } from "./packet-codec";
import type { RecoveryLog } from "./recovery-log";
import { EVERYWHERE, type RoomNames, SERVER_DELIVERY, type Target, UNCOMPRESSED } from "./room-names";
import type { Emit, Packet, RoomEvent } from "./words";

/** Time allowed for a node's new rooms to become known to its peers. */
const ANNOUNCEMENT_GRACE_MS = 100;

/** What the parts of a namespace's adapter share. */
export interface AdapterContext {
  nsp: Namespace;
  links: Links;
  cluster: Cluster;
  names: RoomNames;
  codec: PacketCodec;
  local: LocalDelivery;
}

/** Sends a namespace's broadcasts to the nodes and to this process's sockets, and delivers those from the nodes. */
export class Broadcaster {
  /** Targets of this turn's broadcasts. Their clients are not writable, so a volatile event is dropped. */
  private readonly busyTargets = new Set<string>();
  /** Keys of rooms that other servers were told to join, and may not have subscribed to yet. */
  private readonly pendingJoins = new Map<string, number>();

  constructor(
    private readonly context: AdapterContext,
    private readonly log: RecoveryLog | undefined,
  ) {}

  send(packet: DataPacket, options: BroadcastOptions): void {
    const { codec, links, local } = this.context;
    const target = this.target(options);
    const volatile = options.flags?.volatile === true;
    if (!volatile) this.log?.addOwn(packet.data, target);
    const encoded = codec.encodeForClients(packet);
    const isFirstOfTurn = this.busyTargets.size === 0;
    const isBusy = this.markBusy(target);
    if (!(volatile && isBusy)) links.broadcast(this.emit(target, codec.toLink(encoded), volatile));
    if (local.isEmpty) return;
    // Other servers should not wait while this one writes to its own clients.
    if (isFirstOfTurn) links.flush();
    local.broadcast({ ...packet, encoded }, target, options.flags);
  }

  /** Calls `onCount` once, with the number of all recipients. */
  sendWithAck(packet: DataPacket, options: BroadcastOptions, onCount: (count: number) => void, onAck: (...args: unknown[]) => void): void {
    const { codec, links, local } = this.context;
    const target = this.target(options);
    const emit = this.emit(target, codec.toLink(codec.encodeForClients(packet)), false);
    const own = local.broadcastWithAck(packet, target, options.flags, (_id, args) => onAck(...args));
    links.ask(emit, options.flags?.timeout, (count) => onCount(count + own.length), (ack) => onAck(...codec.decode(ack)));
  }

  /** Delivers an event of a subscribed room. */
  receive(event: RoomEvent): void {
    const { codec, links, local } = this.context;
    const { q, p, volatile, rooms, except } = event;
    const flags = { volatile, compress: !except.includes(UNCOMPRESSED) };
    if (typeof q === "number") {
      const onAck = (sid: string, args: unknown[]): void => links.sendToPrimary({ ack: { q, sid, p: codec.encodeAck(p, args) } });
      const sids = local.broadcastWithAck({ type: PacketType.EVENT, data: codec.decode(p) }, event, flags, onAck);
      links.sendToPrimary({ recipients: { q, sids } });
    } else if (this.log && !volatile) {
      const data = codec.decode(p);
      this.log.addReceived(data, { rooms, except }, event.id);
      local.broadcast({ type: PacketType.EVENT, data }, event, flags);
    } else {
      local.broadcast(new ReceivedPacket(p, codec), event, flags);
    }
  }

  /** Sends broadcasts for these rooms to all servers, until all have applied the `socketsJoin` that was just sent. */
  trackRemoteJoin(keys: string[]): void {
    const { cluster, nsp } = this.context;
    const adjust = (change: number): void => {
      for (const key of keys) {
        const count = (this.pendingJoins.get(key) ?? 0) + change;
        if (count > 0) this.pendingJoins.set(key, count);
        else this.pendingJoins.delete(key);
      }
    };
    adjust(1);
    const end = (): unknown => setTimeout(adjust, ANNOUNCEMENT_GRACE_MS, -1).unref();
    cluster.request(nsp.name, MessageType.Ping, {}, { timeout: this.context.links.busyTimeout }).then(end, end);
  }

  private target(options: BroadcastOptions): Target {
    const target = this.context.names.target(options);
    if (this.context.links.deliversEvents) target.except.push(SERVER_DELIVERY);
    if (options.flags?.compress === false) target.except.push(UNCOMPRESSED);
    return target;
  }

  private emit({ rooms, except }: Target, p: Packet, volatile: boolean): Emit {
    const { cluster, nsp } = this.context;
    const mayLackSubscriber = rooms.some((key) => this.pendingJoins.has(key)) || cluster.hasUnconfirmedSibling;
    return { nsp: nsp.name, rooms, except: mayLackSubscriber ? [...except, EVERYWHERE] : except, volatile, p };
  }

  /** Marks a target as busy for the rest of this turn, and returns whether it was. */
  private markBusy({ rooms }: Target): boolean {
    const id = rooms.join("\n");
    if (this.busyTargets.has(id)) return true;
    if (this.busyTargets.size === 0) setImmediate(() => this.busyTargets.clear());
    this.busyTargets.add(id);
    return false;
  }
}

/** An event from a node, which is decoded only if a listener of `onAnyOutgoing` reads it. */
class ReceivedPacket implements DataPacket {
  readonly type = PacketType.EVENT;
  readonly encoded: ReturnType<PacketCodec["forClients"]>;
  private decoded: unknown[] | undefined;

  constructor(
    private readonly packet: Packet,
    private readonly codec: PacketCodec,
  ) {
    this.encoded = codec.forClients(packet);
  }

  get data(): unknown[] {
    return (this.decoded ??= this.codec.decode(this.packet));
  }
}
