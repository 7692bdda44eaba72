import type { BroadcastOptions } from "socket.io-adapter";
import { PacketType } from "socket.io-parser";
import type { Namespace } from "socket.io-stock";
import type { Cluster } from "./cluster";
import type { Link } from "./link";
import type { Links } from "./links";
import type { LocalDelivery } from "./local-delivery";
import type { DataPacket, PacketCodec } from "./packet-codec";
import type { RecoveryLog } from "./recovery-log";
import { type RoomNames, SERVER_DELIVERY, type Target, UNCOMPRESSED } from "./room-names";
import type { Emit, Packet, RoomEvent } from "./words";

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
  /** The exclusions of this turn's broadcasts, by their rooms. The recipients are not writable for a volatile event. */
  private readonly busyTargets = new Map<string, string[]>();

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
    // A process knows which of its own clients are writable.
    if (!(volatile && isBusy) || links.isAdapter) links.send({ emit: this.emit(target, codec.toLink(encoded), volatile) });
    if (local.isEmpty) return;
    // Other servers should not wait while this one writes to its own clients.
    if (isFirstOfTurn) links.flush();
    local.broadcast({ ...packet, encoded }, target, options.flags);
  }

  /** Calls `onCount` once, with the number of all recipients. If a server may have missed the event, it never does. */
  sendWithAck(packet: DataPacket, options: BroadcastOptions, onCount: (count: number) => void, onAck: (...args: unknown[]) => void): void {
    const { cluster, codec, links, local } = this.context;
    const target = this.target(options);
    const emit = this.emit(target, codec.toLink(codec.encodeForClients(packet)), false);
    const own = local.broadcastWithAck(packet, target, options.flags, (_id, args) => onAck(...args));
    const { timeout, expectSingleResponse } = (options.flags ?? {}) as { timeout?: number; expectSingleResponse?: boolean };
    const missesServer = cluster.servers.hasMissing && !links.isQueueing;
    const onRemoteCount = (count: number): void => {
      const total = count + own.length;
      if (expectSingleResponse && total > 0) onCount(total);
      else if (!missesServer) cluster.ifAllReached(() => onCount(total), timeout);
    };
    links.ask(emit, timeout, { onCount: onRemoteCount, onAck: (ack) => onAck(...codec.decode(ack)) });
  }

  /** Notes that a room has a new member, which no broadcast of this turn has made busy. */
  onRoomsChanged(): void {
    this.busyTargets.clear();
  }

  /** Delivers an event of a subscribed room. */
  receive(link: Link, event: RoomEvent): void {
    const { codec, local } = this.context;
    const { q, p, volatile, rooms, except } = event;
    const flags = { volatile, compress: !except.includes(UNCOMPRESSED) };
    if (typeof q === "number") {
      const onAck = (sid: string, args: unknown[]): void => link.say({ ack: { q, sid, p: codec.encodeAck(p, args) } });
      const sids = local.broadcastWithAck({ type: PacketType.EVENT, data: codec.decode(p) }, event, flags, onAck);
      link.say({ recipients: { q, sids } });
    } else if (this.log && !volatile) {
      const data = codec.decode(p);
      this.log.addReceived(data, { rooms, except }, event.id);
      local.broadcast({ type: PacketType.EVENT, data }, event, flags);
    } else {
      local.broadcast(new ReceivedPacket(p, codec), event, flags);
    }
  }

  private target(options: BroadcastOptions): Target {
    const target = this.context.names.target(options);
    if (this.context.links.deliversEvents) target.except.push(SERVER_DELIVERY);
    if (options.flags?.compress === false) target.except.push(UNCOMPRESSED);
    return target;
  }

  private emit({ rooms, except }: Target, p: Packet, volatile: boolean): Emit {
    return { nsp: this.context.nsp.name, rooms, except, volatile, p };
  }

  /** Marks a target as busy for the rest of this turn, and returns whether all of its clients were. */
  private markBusy({ rooms, except }: Target): boolean {
    const id = rooms.join("\n");
    if (this.busyTargets.get(id)?.every((key) => except.includes(key))) return true;
    if (this.busyTargets.size === 0) setImmediate(() => this.busyTargets.clear());
    this.busyTargets.set(id, except);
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
