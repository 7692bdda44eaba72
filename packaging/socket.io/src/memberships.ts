import type { Room, SocketId } from "socket.io-adapter";
import type { Connection } from "./connection";
import type { Delivery, LocalDelivery } from "./local-delivery";
import { RoomHistory } from "./room-history";
import { type RoomNames, SERVER_DELIVERY } from "./room-names";

/** A socket whose connection a node holds. */
interface NodeSocket {
  connection: Connection;
  delivery: Delivery;
  /** Whether the node has assigned the socket's id, and therefore finds the socket by it without a room. */
  hasNodeId: boolean;
  hasJoined: boolean;
  /** Whether the socket has a listener for `onAnyOutgoing`, which must also see the events of other senders. */
  isObserved: boolean;
  /** The rooms that the node has added the socket to, as for a subscription. Tracked only with `logsEvents`. */
  grantedKeys?: Set<string>;
}

/** Mirrors the rooms of a namespace's sockets to wherever their broadcasts are delivered: nodes, or this process. */
export class Memberships {
  /** Covers the sockets that this process holds. */
  readonly history = new RoomHistory();
  private readonly nodeSockets = new Map<SocketId, NodeSocket>();

  /** With `logsEvents`, this process needs the events of all sockets, also of those that nodes serve. */
  constructor(
    private readonly nsp: string,
    private readonly names: RoomNames,
    private readonly local: LocalDelivery,
    private readonly logsEvents: boolean,
  ) {}

  /** Registers a socket that a node holds, before it joins a room. All others are held by this process. */
  addNodeSocket(id: SocketId, connection: Connection, hasNodeId: boolean): void {
    const delivery = connection.link.deliversEvents ? "link" : "node";
    this.nodeSockets.set(id, { connection, delivery, hasNodeId, hasJoined: false, isObserved: false });
  }

  deliveryOf(id: SocketId): Delivery {
    return this.nodeSockets.get(id)?.delivery ?? "process";
  }

  /** Returns whether the socket's node applies the actions of other servers to it. */
  isChangedByNode(id: SocketId): boolean {
    const socket = this.nodeSockets.get(id);
    return socket?.delivery === "node" && socket.connection.link.node !== undefined;
  }

  join(id: SocketId, rooms: Room[]): void {
    const keys = rooms.map((room) => this.names.key(room));
    this.joinLocally(id, keys);
    const socket = this.nodeSockets.get(id);
    if (!socket) return this.history.onJoin(id, keys, rooms.includes(id));
    const joined = keys.filter((key) => key !== id || !socket.hasNodeId);
    if (!socket.hasJoined) joined.push(...this.names.implicitKeys, ...(socket.delivery === "link" ? [SERVER_DELIVERY] : []));
    // The node addresses and excludes a socket by its id, without the application's name.
    if (!socket.hasJoined && socket.delivery === "link") this.joinLocally(id, [id]);
    socket.hasJoined = true;
    if (joined.length === 0) return;
    const { link, opened } = socket.connection;
    link.say({ join: { c: opened.c, nsp: this.nsp, rooms: joined } });
    // The application may tell another process of the join by other means than this link.
    link.flushSoon();
  }

  leave(id: SocketId, room: Room): void {
    const key = this.names.key(room);
    this.local.leave(id, key);
    this.history.onLeave(id, key);
    const { connection, grantedKeys } = this.nodeSockets.get(id) ?? {};
    grantedKeys?.delete(key);
    connection?.link.say({ leave: { c: connection.opened.c, nsp: this.nsp, rooms: [key] } });
  }

  /** Applies a change that the socket's node has made already. */
  applyFromNode(id: SocketId, keys: string[], hasJoined: boolean): void {
    if (hasJoined) this.joinLocally(id, keys.filter((key) => key !== SERVER_DELIVERY));
    else for (const key of keys) this.local.leave(id, key);
    const socket = this.nodeSockets.get(id);
    if (!socket || !this.logsEvents) return;
    for (const key of keys) {
      if (hasJoined) (socket.grantedKeys ??= new Set()).add(key);
      else socket.grantedKeys?.delete(key);
    }
  }

  /** Stops counting rooms as granted by the node. Waits for its report of the join, which may still be on its way. */
  markJoinedByServer(ids: SocketId[], rooms: Room[]): void {
    const keys = rooms.map((room) => this.names.key(room));
    const sockets = ids.filter((id) => this.isChangedByNode(id)).flatMap((id) => this.nodeSockets.get(id) ?? []);
    for (const link of new Set(sockets.map(({ connection }) => connection.link))) {
      link.afterSync(() => {
        for (const { connection, grantedKeys } of sockets) {
          if (connection.link === link) for (const key of keys) grantedKeys?.delete(key);
        }
      });
    }
  }

  hasRoomsFromNode(id: SocketId): boolean {
    return Boolean(this.nodeSockets.get(id)?.grantedKeys?.size);
  }

  /** Subscribes to the rooms of a socket that a node serves, now and as it joins more. */
  observe(id: SocketId, rooms: Iterable<Room>): void {
    const socket = this.nodeSockets.get(id);
    if (!socket || socket.isObserved) return;
    socket.isObserved = true;
    this.joinLocally(id, Array.from(rooms, (room) => this.names.key(room)));
  }

  remove(id: SocketId): void {
    this.local.remove(id);
    this.history.remove(id);
    this.nodeSockets.delete(id);
  }

  private joinLocally(id: SocketId, keys: string[]): void {
    const delivery = this.deliveryOf(id);
    if (delivery !== "node" || this.logsEvents || this.nodeSockets.get(id)?.isObserved) this.local.join(id, keys, delivery);
  }
}
