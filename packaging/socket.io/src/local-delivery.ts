import { Adapter, type BroadcastFlags, type BroadcastOptions, type SocketId } from "socket.io-adapter";
import type { Namespace, Socket } from "socket.io-stock";
import type { DataPacket, EncodedPacket, PacketCodec } from "./packet-codec";
import { RESERVED, type RoomNames, SERVER_DELIVERY, type Target, WHOLE_NAMESPACE } from "./room-names";

/**
 * Who writes broadcasts to a socket.
 *
 * - `process`: this process, which also holds the connection.
 * - `link`: this process, through the node that holds the connection. Recovery needs this to know the order of events.
 * - `node`: the node that holds the connection.
 */
export type Delivery = "process" | "link" | "node";

/** Starts the keys that group sockets by their delivery. Nodes do not know them. */
const GROUP = `${RESERVED}delivery:`;

interface SocketInternals {
  acks: Map<number, (...args: unknown[]) => void>;
  client: { writeToEngine(parts: EncodedPacket, options: object): void };
  notifyOutgoingListeners?(packet: DataPacket): void;
}

/** A packet whose encoding is known already. */
type PreparedPacket = DataPacket & { encoded?: EncodedPacket };

/**
 * The sockets of one namespace whose broadcasts pass through this process, indexed by room key.
 */
export class LocalDelivery {
  /** Socket.IO's in-memory adapter, which selects recipients and shares one WebSocket frame among them. */
  private readonly index: Adapter;

  constructor(
    private readonly nsp: Namespace,
    private readonly names: RoomNames,
    private readonly codec: PacketCodec,
    /** Called when the first socket is added. */
    private readonly onFirstSocket: () => void,
  ) {
    const encoder = { encode: (packet: PreparedPacket) => packet.encoded ?? codec.encodeForClients(packet) };
    this.index = Object.assign(new Adapter(nsp), { encoder } as object);
  }

  get isEmpty(): boolean {
    return this.index.sids.size === 0;
  }

  join(id: SocketId, keys: string[], delivery: Delivery): void {
    if (this.isEmpty) this.onFirstSocket();
    const implicit = this.index.sids.has(id) ? [] : [WHOLE_NAMESPACE, ...this.names.implicitKeys, GROUP + delivery];
    void this.index.addAll(id, new Set([...implicit, ...keys]));
  }

  leave(id: SocketId, key: string): void {
    void this.index.del(id, key);
  }

  remove(id: SocketId): void {
    this.index.delAll(id);
  }

  /** Returns the keys of a socket's rooms, including the implicit ones. */
  keysOf(id: SocketId): string[] {
    return [...(this.index.sids.get(id) ?? [])].filter((key) => !key.startsWith(GROUP));
  }

  broadcast(packet: PreparedPacket, target: Target, flags?: BroadcastFlags): void {
    // Socket.IO's adapter builds a WebSocket frame before it looks for recipients.
    const hasMembers = target.rooms.length === 0 || target.rooms.some((key) => this.index.rooms.has(key));
    if (hasMembers) this.index.broadcast(packet, this.select(target, flags));
  }

  /** Sends an event that requests acknowledgements, and returns its recipients. */
  broadcastWithAck(
    packet: DataPacket,
    target: Target,
    flags: BroadcastFlags | undefined,
    onAck: (id: SocketId, args: unknown[]) => void,
  ): SocketId[] {
    const ackId = (packet.id = (this.nsp as unknown as { _ids: number })._ids++);
    const encoded = this.codec.encodeForClients(packet);
    return this.forEach(target, (socket) => {
      const internals = socket as unknown as SocketInternals;
      internals.acks.set(ackId, (...args) => onAck(socket.id, args));
      internals.notifyOutgoingListeners?.(packet);
      internals.client.writeToEngine(encoded, { preEncoded: true, volatile: flags?.volatile, compress: flags?.compress });
    });
  }

  /** Calls `action` for each socket that the node has left to this process, and returns their ids. */
  forEach(target: Target, action: (socket: Socket) => void): SocketId[] {
    const ids: SocketId[] = [];
    forEachSocket(this.index, this.select(target), (socket) => {
      ids.push(socket.id);
      action(socket);
    });
    return ids;
  }

  /** Calls `action` for each socket of this index that the node has served itself. */
  forEachServedByNode({ rooms, except }: Target, action: (socket: Socket) => void): void {
    const excluded = new Set(except).add(`${GROUP}process`);
    if (excluded.has(SERVER_DELIVERY)) excluded.add(`${GROUP}link`);
    forEachSocket(this.index, { rooms: new Set(rooms.length > 0 ? rooms : [WHOLE_NAMESPACE]), except: excluded }, action);
  }

  /** Leaves out the sockets that the node has served: those with delivery `link`, too, unless the target excludes them. */
  private select({ rooms, except }: Target, flags?: BroadcastFlags): BroadcastOptions {
    const excluded = new Set(except).add(`${GROUP}node`);
    if (!excluded.has(SERVER_DELIVERY)) excluded.add(`${GROUP}link`);
    return { rooms: new Set(rooms.length > 0 ? rooms : [WHOLE_NAMESPACE]), except: excluded, flags };
  }
}

/** Calls `action` for the connected sockets that an adapter selects. Its method for this is private. */
export function forEachSocket(adapter: Adapter, options: BroadcastOptions, action: (socket: Socket) => void): void {
  (adapter as unknown as { apply(options: BroadcastOptions, each: typeof action): void }).apply(options, action);
}
