import { decode, encode } from "@msgpack/msgpack";
import { type Namespace, Socket } from "socket.io-stock";
import type { Session } from "socket.io-adapter";
import { LinkAdapter } from "./adapter";
import { Connection } from "./connection";
import { inside, type InsideClient, type SocketClass } from "./internals";
import type { SavedSession } from "./recovery";
import { buffer, copyBytes, type Entrant } from "./words";

/** How soon `socket.data` is kept after something came from its client, in milliseconds. */
const KEEP = 100;

/** Socket.IO's socket, which also knows whose it is. */
export class LinkedSocket extends Socket {
  /** The user of the session by which Tidings let the client in. */
  user: string | undefined;

  /** Uses up a user's restored session, which would otherwise undo a later removal or logout. */
  override _onconnect(): void {
    const { adapter } = this.nsp;
    const { pid } = inside(this as Socket);
    if (pid && this.user !== undefined && adapter instanceof LinkAdapter) adapter.forgetSession(pid);
    super._onconnect();
  }

  override onAnyOutgoing(listener: (...args: unknown[]) => void): this {
    if (this.nsp.adapter instanceof LinkAdapter) this.nsp.adapter.observeOutgoing(this as Socket);
    return super.onAnyOutgoing(listener);
  }

  override prependAnyOutgoing(listener: (...args: unknown[]) => void): this {
    if (this.nsp.adapter instanceof LinkAdapter) this.nsp.adapter.observeOutgoing(this as Socket);
    return super.prependAnyOutgoing(listener);
  }
}

/** What `restoreSession` gives. */
type Restore = (pid: string, offset: string) => Promise<Session | null> | Session | null;

/** Has a namespace make its sockets by what Tidings says of them. */
export function adopt(nsp: Namespace): void {
  const space = inside(nsp);
  // A client may answer another server than the one that asked: their questions must not share numbers.
  space._ids = Math.floor(Math.random() * 2 ** 30);
  const createInProcess = space._createSocket.bind(nsp);
  space._createSocket = async (client: InsideClient, auth: Record<string, unknown>): Promise<Socket> => {
    const connection = client.conn;
    if (!(connection instanceof Connection)) return createInProcess(client, auth);
    const adapter = nsp.adapter instanceof LinkAdapter ? nsp.adapter : undefined;
    const entrant = connection.entrants.get(nsp.name);
    connection.entrants.delete(nsp.name);
    const known = entrant && earlier(entrant);
    const session = known ?? (entrant && (await restored(nsp, auth, entrant.user ?? undefined)));
    // A restored socket joins its rooms in the constructor.
    if (session) adapter?.memberships.addNodeSocket(session.sid, connection, session.sid === entrant?.sid);
    const made = new (LinkedSocket as unknown as SocketClass)(nsp, client, auth, session ?? undefined);
    const socket = made as LinkedSocket;
    if (entrant && !session) inside(socket as Socket).id = entrant.sid;
    if (!session) adapter?.memberships.addNodeSocket(socket.id, connection, entrant !== undefined);
    if (entrant && known) adapter?.applyRoomChange(socket.id, entrant.rooms, true);
    else if (entrant) adapter?.adoptInitialRooms(socket.id, entrant.rooms);
    // Behind a proxy, the request's own connection does not show that. An application can have removed the request.
    if (connection.request) socket.handshake.secure = connection.opened.secure;
    socket.user = entrant?.user ?? undefined;
    connection.sockets.set(nsp.name, socket as Socket);
    return socket as Socket;
  };
}

/** A client that another server had, or that Tidings has recovered. */
function earlier(entrant: Entrant): Session | undefined {
  if (!entrant.resumed && !entrant.recovered) return undefined;
  const data = entrant.data ? decode(buffer(copyBytes(entrant.data))) : {};
  return { sid: entrant.sid, pid: "", rooms: [], data, missedPackets: [] };
}

/** A client that the application can recover, with `connectionStateRecovery`. */
async function restored(nsp: Namespace, auth: Record<string, unknown>, user?: string): Promise<Session | undefined> {
  const { pid, offset } = auth;
  if (!nsp.server._opts.connectionStateRecovery) return undefined;
  if (typeof pid !== "string" || typeof offset !== "string") return undefined;
  const restore = nsp.adapter.restoreSession.bind(nsp.adapter) as Restore;
  const session: (Session & SavedSession) | undefined = (await restore(pid, offset)) ?? undefined;
  // Other adapters do not store the user.
  return nsp.adapter instanceof LinkAdapter && session?.user !== user ? undefined : session;
}

/** Keeps `socket.data` with Tidings, for the server that goes on with a client if this one is lost. */
export class Keeper {
  private readonly touched = new Set<Connection>();
  private readonly kept = new WeakMap<Socket, Buffer>();
  private timer: NodeJS.Timeout | undefined;

  /** Something came from a client: its handlers may change the data. */
  touch(connection: Connection): void {
    this.touched.add(connection);
    this.timer ??= setTimeout(() => this.keep(), KEEP).unref();
  }

  private keep(): void {
    this.timer = undefined;
    for (const connection of this.touched) {
      if (connection.readyState !== "open") continue;
      for (const [nsp, socket] of connection.sockets) this.keepOne(connection, nsp, socket);
    }
    this.touched.clear();
  }

  private keepOne(connection: Connection, nsp: string, socket: Socket): void {
    const before = this.kept.get(socket);
    if (!before && Object.keys((socket.data as object | undefined) ?? {}).length === 0) return;
    let data: Buffer;
    try {
      data = buffer(copyBytes(encode(socket.data, { ignoreUndefined: true })));
    } catch {
      // It holds what cannot be written down, such as a function: the next server begins without.
      return;
    }
    if (before?.equals(data)) return;
    this.kept.set(socket, data);
    connection.link.say({ data: { c: connection.opened.c, nsp, data } });
  }
}
