import { Adapter, type BroadcastFlags, type BroadcastOptions, type Room, type Session, type SocketId } from "socket.io-adapter";
import { PacketType } from "socket.io-parser";
import type { Namespace, Socket } from "socket.io-stock";
import { type AdapterContext, Broadcaster } from "./broadcaster";
import { type Cluster, RequestTimeout } from "./cluster";
import { type Message, MessageType } from "./cluster-messages";
import { inside } from "./internals";
import type { Link } from "./link";
import type { Links } from "./links";
import { forEachSocket, LocalDelivery } from "./local-delivery";
import { Memberships } from "./memberships";
import { type DataPacket, PacketCodec } from "./packet-codec";
import { Recovery, type SavedSession } from "./recovery";
import { decodeRoom, encodeRoom, RoomNames, SERVER_DELIVERY } from "./room-names";
import { Subscriptions } from "./subscriptions";
import type { Packet, RoomAction, RoomEvent, SocketChange } from "./words";

/** `BroadcastOptions` in a message to other servers. */
interface Selection {
  rooms: string[];
  except: string[];
  flags: BroadcastFlags;
}

/** The fields of messages from other servers. Each type has some of them. */
interface MessageData {
  opts: Selection;
  rooms: string[];
  close: boolean;
  /** Whether nodes have applied the change to the sockets that they serve. */
  isAppliedByNodes?: boolean;
  packet: unknown[];
  p: Packet;
  ackId?: number;
  pid: string;
  offset: string;
}

interface SocketDetails {
  rooms: string[];
}

/**
 * The adapter of one namespace. Its own tables hold the rooms of this server's sockets, whether their connections are
 * in this process or in a node.
 */
export class LinkAdapter extends Adapter {
  readonly memberships: Memberships;
  readonly broadcaster: Broadcaster;
  readonly subscriptions: Subscriptions;
  /** Callbacks for the acknowledgements of events that go from server to server. */
  readonly ackRequests = new Map<number, (...args: unknown[]) => void>();
  /** Whether a socket that a node serves has a listener for `onAnyOutgoing`. */
  private hasOutgoingListeners = false;
  private readonly context: AdapterContext;
  private readonly recovery: Recovery | undefined;

  constructor(nsp: Namespace, links: Links, cluster: Cluster) {
    super(nsp);
    const names = new RoomNames(links);
    const codec = new PacketCodec(nsp);
    this.subscriptions = new Subscriptions(links, nsp.name);
    const local = new LocalDelivery(nsp, names, codec, () => void this.subscriptions.activate());
    this.context = { nsp, links, cluster, names, codec, local };
    const recovery = nsp.server._opts?.connectionStateRecovery;
    this.recovery = recovery ? new Recovery(nsp.name, cluster, codec, recovery.maxDisconnectionDuration) : undefined;
    this.memberships = new Memberships(nsp.name, names, local, this.recovery !== undefined);
    this.broadcaster = new Broadcaster(this.context, this.recovery?.log);
    if (links.isAdapter || recovery) void this.subscriptions.activate();
    // An emit elsewhere that follows a connect must reach the socket.
    nsp.use(({ id }, next) => {
      const confirmed = this.memberships.deliveryOf(id) === "node" ? undefined : this.subscriptions.activate();
      if (confirmed) void confirmed.then(() => next());
      else next();
    });
  }

  /** Socket.IO calls this after the namespace's `disconnect` handlers, which may have sent requests. */
  override async close(): Promise<void> {
    this.subscriptions.close();
    const { cluster, links } = this.context;
    await Promise.all([cluster.finishRequests(), links.ackRequests.finish(), links.unconfirmed.finish()]);
  }

  /** The pending requests to other servers. */
  get requests(): ReadonlyMap<string, unknown> {
    return this.context.cluster.requests;
  }

  override serverCount(): Promise<number> {
    return Promise.resolve(1 + this.context.cluster.size);
  }

  // Rooms are mirrored first, because a listener of "join-room" or "leave-room" may broadcast.
  override addAll(id: SocketId, rooms: Set<Room>): void {
    for (const room of rooms) {
      if (this.sids.get(id)?.has(room)) continue;
      this.broadcaster.onRoomsChanged();
      this.memberships.join(id, [room]);
      void super.addAll(id, new Set([room]));
    }
  }

  override del(id: SocketId, room: Room): void {
    this.memberships.leave(id, room);
    void super.del(id, room);
  }

  override delAll(id: SocketId): void {
    this.memberships.remove(id);
    super.delAll(id);
  }

  /** Applies a change of a socket's rooms that its node has made. */
  applyRoomChange(id: SocketId, keys: string[], hasJoined: boolean): void {
    // The socket may have been disconnected here meanwhile.
    if (this.memberships.deliveryOf(id) === "process") return;
    this.memberships.applyFromNode(id, keys, hasJoined);
    const rooms = this.context.names.rooms(keys);
    if (hasJoined) void super.addAll(id, new Set(rooms));
    else for (const room of rooms) void super.del(id, room);
  }

  /** Adopts the rooms that a node has given a new socket, such as its user's. Recovery must see their events. */
  adoptInitialRooms(id: SocketId, keys: string[]): void {
    if (!this.recovery || keys.length === 0) return;
    const { local, names } = this.context;
    local.join(id, keys.filter((key) => key !== SERVER_DELIVERY), this.memberships.deliveryOf(id));
    // A named application's room of the same name has another key, and must stay joinable.
    void super.addAll(id, new Set(names.rooms(keys).filter((room) => keys.includes(names.key(room)))));
  }

  override broadcast(packet: DataPacket, options: BroadcastOptions): void {
    // With recovery, `socket.emit` comes here too. Only this server can handle its acknowledgement.
    if (packet.id !== undefined) return super.broadcast(packet, options);
    if (options.flags?.local) return this.broadcastLocally(packet, options);
    if (!this.context.codec.isRoutable(packet.data[0])) {
      this.send(MessageType.Broadcast, { opts: encodeSelection(options), p: this.encodeForLink(packet) });
      return this.broadcastLocally(packet, options);
    }
    this.broadcaster.send(packet, options);
    this.notifyOutgoingListeners(packet, options);
  }

  override broadcastWithAck(
    packet: DataPacket,
    options: BroadcastOptions,
    onCount: (count: number) => void,
    onAck: (...args: unknown[]) => void,
  ): void {
    // Socket.IO waits for one count from each server.
    const otherServers = this.context.cluster.size;
    const onTotal = (total: number): void => {
      onCount(total);
      for (let nth = 0; nth < otherServers; nth += 1) onCount(0);
    };
    if (options.flags?.local) return super.broadcastWithAck(packet, options, onTotal, onAck);
    if (!this.context.codec.isRoutable(packet.data[0])) return this.relayWithAck(packet, options, onTotal, onAck);
    this.broadcaster.sendWithAck(packet, options, onTotal, onAck);
    this.notifyOutgoingListeners(packet, options);
  }

  override addSockets(options: BroadcastOptions, rooms: Room[]): void {
    const keys = rooms.map((room) => this.context.names.key(room));
    super.addSockets(options, rooms);
    this.changeRemoteSockets(MessageType.SocketsJoin, options, { join: keys }, rooms);
  }

  override delSockets(options: BroadcastOptions, rooms: Room[]): void {
    super.delSockets(options, rooms);
    this.changeRemoteSockets(MessageType.SocketsLeave, options, { leave: rooms.map((room) => this.context.names.key(room)) }, rooms);
  }

  override disconnectSockets(options: BroadcastOptions, close: boolean): void {
    super.disconnectSockets(options, close);
    this.changeRemoteSockets(MessageType.DisconnectSockets, options, { disconnect: close ? "connection" : "namespace" }, []);
  }

  override fetchSockets(options: BroadcastOptions): Promise<unknown[]> {
    const own = super.fetchSockets(options);
    if (options.flags?.local || this.context.cluster.respondsLocally) return own;
    const data = { opts: encodeSelection(options) };
    const others = this.request<{ sockets: SocketDetails[] }>(MessageType.FetchSockets, data, options.flags?.timeout);
    const decodeSocket = (socket: SocketDetails): object => ({ ...socket, rooms: socket.rooms.map(decodeRoom) });
    return Promise.all([own, others]).then(([sockets, responses]) => [
      ...sockets,
      ...responses.flatMap((response) => response.sockets.map(decodeSocket)),
    ]);
  }

  /** Returns the rooms of all servers, as the Redis adapter does. */
  async allRooms(): Promise<Set<Room>> {
    const own = [...this.rooms.keys()];
    const responses = await this.request<{ rooms: string[] }>(MessageType.AllRooms, {});
    return new Set([...own, ...responses.flatMap(({ rooms }) => rooms.map(decodeRoom))]);
  }

  override serverSideEmit(args: unknown[]): void {
    const callback = args.at(-1);
    if (typeof callback !== "function") return this.send(MessageType.ServerSideEmit, { packet: args });
    const values = (responses: object[]): unknown[] => responses.map((it) => (it as { packet?: unknown }).packet);
    this.request<object>(MessageType.ServerSideEmit, { packet: args.slice(0, -1) }).then(
      (responses) => process.nextTick(callback, null, values(responses)),
      (error: Error) => process.nextTick(callback, error, error instanceof RequestTimeout ? values(error.received) : []),
    );
  }

  override persistSession(session: SavedSession): void {
    // Sockets that a node has recovered or failed over all have the empty id, which is no secret.
    if (session.pid === "") return;
    const { local, nsp } = this.context;
    const { user } = (nsp.sockets.get(session.sid) ?? {}) as { user?: string };
    // The node could neither recheck those rooms against the next login, nor apply a removal or a logout to them.
    if (user !== undefined && this.memberships.hasRoomsFromNode(session.sid)) return this.forgetSession(session.pid);
    this.recovery?.persist(user === undefined ? session : { ...session, user }, local.keysOf(session.sid));
  }

  forgetSession(pid: string): void {
    this.recovery?.forget(pid);
  }

  override async restoreSession(pid: string, offset: string): Promise<Session> {
    const { links, cluster } = this.context;
    await this.subscriptions.activate();
    // Without a link, this server does not get the events of other servers.
    const isLogComplete = links.primary !== undefined || cluster.size === 0;
    return (isLogComplete ? await this.recovery?.restore(pid, offset) : null) as Session;
  }

  /** Handles a gap in the subscription, in which events of other servers may have been missed. */
  onInterrupted(): void {
    if (this.context.cluster.size > 0) this.recovery?.log.clear();
    this.subscriptions.confirm();
  }

  /** Prepares for a socket's listeners of `onAnyOutgoing`. */
  observeOutgoing(socket: Socket): void {
    this.hasOutgoingListeners = true;
    this.memberships.observe(socket.id, socket.rooms);
  }

  /** Handles an event that another server or a backend has sent to a subscribed room. */
  receive(link: Link, event: RoomEvent): void {
    this.broadcaster.receive(link, event);
    if (!this.hasOutgoingListeners) return;
    const { codec, local } = this.context;
    let packet: DataPacket | undefined;
    local.forEachServedByNode(event, (socket) => {
      packet ??= { type: PacketType.EVENT, data: codec.decode(event.p) };
      inside(socket).notifyOutgoingListeners(packet);
    });
  }

  /** Applies a backend's action to the sockets that this process holds. */
  applyAction(link: Link, action: RoomAction): void {
    const { q, rooms, join, leave, disconnect } = action;
    const { local, names } = this.context;
    const { history } = this.memberships;
    const time = history.onAction(action);
    const sids = local.forEach(time?.isMissed ? { rooms, except: [] } : action, (socket) => {
      const { id } = socket;
      if (time?.isMissed && !history.wasSelected(id, new Set(local.keysOf(id)), action, time)) return;
      for (const room of names.rooms(join ?? [])) history.apply(id, names.key(room), true, time, () => void socket.join(room));
      for (const room of names.rooms(leave ?? [])) history.apply(id, names.key(room), false, time, () => void socket.leave(room));
      if (disconnect) socket.disconnect(disconnect === "connection");
    });
    if (!time?.isMissed) link.say({ recipients: { q, sids } });
  }

  /** Makes the clients that this process holds reconnect without recovery, because they may have missed a removal. */
  resetClients(): void {
    const sockets = this.memberships.history.ids.flatMap((id) => this.context.nsp.sockets.get(id) ?? []);
    for (const socket of sockets) {
      // See `persistSession`.
      Object.assign(socket, { pid: "" });
      socket.conn.close(true);
    }
    if (sockets.length > 0) this.context.links.reportLoss("the node cannot tell which removals this server has missed, so its clients must reconnect");
  }

  /** Handles a message from another server. */
  onMessage(message: Message, respond: (data: object) => void): void {
    const data = message.data as MessageData & { requestId?: string };
    switch (message.type) {
      case MessageType.SocketsJoin:
        return this.joinSelected(data);
      case MessageType.SocketsLeave:
        return this.forEachSelected(data, (socket) => data.rooms.forEach((room) => void socket.leave(decodeRoom(room))));
      case MessageType.DisconnectSockets:
        return this.forEachSelected(data, (socket) => socket.disconnect(data.close));
      case MessageType.FetchSockets: {
        const sockets: object[] = [];
        this.forEachSelected(data, (socket) => sockets.push(describe(socket)));
        return respond({ sockets });
      }
      case MessageType.AllRooms:
        return respond({ rooms: [...this.rooms.keys()].map(encodeRoom) });
      case MessageType.ServerSideEmit: {
        const callback = data.requestId === undefined ? [] : [once((packet) => respond({ packet }))];
        return this.context.nsp._onServerSideEmit([...data.packet, ...callback] as [string, ...unknown[]]);
      }
      case MessageType.Broadcast:
        return this.deliverRelayed(data, message.uid, respond);
      case MessageType.BroadcastAck:
        return this.ackRequests.get(data.ackId ?? -1)?.(...this.context.codec.decode(data.p));
      case MessageType.FindSession:
        return respond(this.recovery?.find(data.pid) ?? {});
      case MessageType.ClaimSession:
        return respond(this.recovery?.handOver(data.pid, data.offset) ?? {});
    }
  }

  private broadcastLocally(packet: DataPacket, options: BroadcastOptions): void {
    if (!options.flags?.volatile) this.recovery?.log.addOwn(packet.data, this.context.names.target(options));
    super.broadcast(packet, options);
  }

  /** Sends an event that nodes do not accept to every other server, which writes it to each recipient. */
  private relayWithAck(
    packet: DataPacket,
    options: BroadcastOptions,
    onCount: (count: number) => void,
    onAck: (...args: unknown[]) => void,
  ): void {
    const p = this.encodeForLink(packet);
    const timeout = options.flags?.timeout;
    let ownCount = 0;
    super.broadcastWithAck(packet, options, (count) => (ownCount = count), onAck);
    const ackId = packet.id as number;
    this.ackRequests.set(ackId, onAck);
    setTimeout(() => this.ackRequests.delete(ackId), timeout).unref();
    this.request<{ count: number }>(MessageType.Broadcast, { opts: encodeSelection(options), p, ackId }, timeout).then(
      (responses) => onCount(responses.reduce((sum, { count }) => sum + count, ownCount)),
      // Socket.IO reports the timeout itself.
      () => undefined,
    );
  }

  private deliverRelayed({ opts, p, ackId }: MessageData, sender: string, respond: (data: object) => void): void {
    const { cluster, codec, nsp } = this.context;
    const packet = { type: PacketType.EVENT, data: codec.decode(p) };
    if (ackId === undefined) return this.broadcastLocally(packet, decodeSelection(opts));
    const onAck = (...args: unknown[]): void =>
      cluster.send(nsp.name, MessageType.BroadcastAck, { ackId, p: codec.encodeAck(p, args) }, sender);
    super.broadcastWithAck(packet, decodeSelection(opts), (count) => respond({ count }), onAck);
  }

  /**
   * Changes the selected sockets that are not this server's. Even a single server has such recipients: offline clients,
   * and those of the node's own namespaces. Nodes change the sockets that they serve before this server's next broadcast.
   */
  private changeRemoteSockets(type: MessageType, options: BroadcastOptions, change: SocketChange, rooms: Room[]): void {
    const { cluster, links, names, nsp } = this.context;
    // A single server that cleans up after `close` must not disconnect the clients of its successor.
    const isCleanup = links.isClosed && cluster.isAlone && change.disconnect !== undefined && options.rooms.size === 0;
    if (options.flags?.local || isCleanup) return;
    if (!links.isQueueing && !cluster.servers.isComplete) {
      links.reportLoss("the nodes have not all met yet, so a change of sockets may miss other servers");
    }
    if (!links.isQueueing) cluster.servers.onChangeSent();
    const isAppliedByNodes = rooms.every((room) => names.isReversible(room));
    if (isAppliedByNodes) {
      const { rooms: selected, except } = names.target(options);
      const exempt = this.findExemptSockets(options, change, rooms).map((id) => names.key(id));
      links.send({ action: { nsp: nsp.name, rooms: selected, except: [...except, ...exempt, SERVER_DELIVERY], ...change } });
    }
    const close = change.disconnect === "connection";
    // Sent even without other servers: the news of one may be waiting to be read.
    const data = { opts: encodeSelection(options), rooms: rooms.map(encodeRoom), close };
    this.send(type, { ...data, isAppliedByNodes });
  }

  /**
   * Returns this server's sockets for which a node must not repeat a change that was just applied here. Repeating it has
   * no effect, unless a listener has meanwhile reversed the change or moved a socket into the selection.
   */
  private findExemptSockets(options: BroadcastOptions, change: SocketChange, rooms: Room[]): SocketId[] {
    const ids: SocketId[] = [];
    const isJoin = change.join !== undefined;
    forEachSocket(this, options, (socket) => {
      const wouldChange = change.disconnect !== undefined || rooms.some((room) => socket.rooms.has(room) !== isJoin);
      if (wouldChange && this.memberships.isChangedByNode(socket.id)) ids.push(socket.id);
    });
    return ids;
  }

  /** Applies another server's `socketsJoin`. Nodes have reported their part like a subscription. */
  private joinSelected(data: MessageData): void {
    const rooms = data.rooms.map(decodeRoom);
    if (this.recovery) {
      const ids: SocketId[] = [];
      forEachSocket(this, decodeSelection(data.opts), ({ id }) => ids.push(id));
      this.memberships.markJoinedByServer(ids, rooms);
    }
    this.forEachSelected(data, (socket) => void socket.join(rooms));
  }

  private forEachSelected({ opts, isAppliedByNodes }: MessageData, action: (socket: Socket) => void): void {
    forEachSocket(this, decodeSelection(opts), (socket) => {
      if (!isAppliedByNodes || !this.memberships.isChangedByNode(socket.id)) action(socket);
    });
  }

  /** Calls the `onAnyOutgoing` listeners of the recipients that a node serves. */
  private notifyOutgoingListeners(packet: DataPacket, options: BroadcastOptions): void {
    if (!this.hasOutgoingListeners) return;
    forEachSocket(this, options, (socket) => {
      if (this.memberships.deliveryOf(socket.id) === "node") inside(socket).notifyOutgoingListeners(packet);
    });
  }

  private encodeForLink(packet: DataPacket): Packet {
    return this.context.codec.toLink(this.context.codec.encodeForClients(packet));
  }

  private send(type: MessageType, data: object): void {
    this.context.cluster.send(this.context.nsp.name, type, data);
  }

  private request<Data>(type: MessageType, data: object, timeout?: number): Promise<Data[]> {
    return this.context.cluster.request<Data>(this.context.nsp.name, type, data, { timeout });
  }
}

function encodeSelection({ rooms, except, flags }: BroadcastOptions): Selection {
  return { rooms: Array.from(rooms, encodeRoom), except: Array.from(except ?? [], encodeRoom), flags: flags ?? {} };
}

function decodeSelection({ rooms, except, flags }: Selection): BroadcastOptions {
  return { rooms: new Set(rooms.map(decodeRoom)), except: new Set(except.map(decodeRoom)), flags };
}

/** Returns a socket as `fetchSockets` shows it to other servers. `express-session` puts its whole store in the handshake. */
function describe({ id, handshake, rooms, data }: Socket): object {
  return { id, handshake: { ...handshake, sessionStore: undefined }, rooms: Array.from(rooms, encodeRoom), data: data as unknown };
}

function once(callback: (value: unknown) => void): (value: unknown) => void {
  let isCalled = false;
  return (value) => {
    if (!isCalled) callback(value);
    isCalled = true;
  };
}
