// Tracks which login each buffered emit was made under, and fails those of other users at a connect.
import type { Socket } from "socket.io-client";
import { onConnectReply, type Packet } from "./protocol.js";
import { type Credentials, identityOf, subjectOf } from "./token.js";
import type { ClientError } from "./types.js";

interface SocketInternals {
  acks: Record<number, (((result: unknown) => void) & { withError?: boolean }) | undefined>;
}

/** The login under which emits were made. */
interface Author {
  hasConnected?: boolean;
  /** The node's id of the user, or `null` for a guest. A linked namespace sends neither. */
  user?: string | null;
  credentials?: Credentials;
  hasRequestedCredentials?: boolean;
}

const USER_CHANGED = { code: "user_changed", message: "a buffered emit was dropped, because the user may have changed" };

export class EmitAuthors {
  private readonly authors = new WeakMap<Packet, Author>();
  private current: Author = {};
  private lastConnected?: Author;
  /** The user in the last CONNECT reply, which Socket.IO does not expose. */
  private repliedUser: Author["user"];

  constructor(
    private readonly socket: Socket,
    private readonly loadCredentials: () => Promise<Credentials>,
    private readonly onError: (error: ClientError) => void,
  ) {
    onConnectReply(socket, ({ user }) => (this.repliedUser = user));
    const emit = socket.emit.bind(socket);
    socket.emit = (...args) => {
      emit(...args);
      this.attributeLastEmit();
      return socket;
    };
  }

  /** Attributes later emits to the login that connects next. */
  beginLogin(): void {
    this.current = {};
  }

  /** Ends a login that never connected, because the new token may be another user's. */
  handleRefresh(): void {
    if (!this.current.hasConnected) this.beginLogin();
  }

  /** Returns the application's credentials, and remembers the first ones of each login. */
  async readCredentials(): Promise<Credentials> {
    const author = this.current;
    author.hasRequestedCredentials = true;
    const credentials = await this.loadCredentials();
    author.credentials ??= credentials;
    return credentials;
  }

  /** Removes other users' emits from the buffer. Renewals update `credentials` in place. */
  handleConnect(credentials: Credentials): void {
    const next = { hasConnected: true, user: this.repliedUser, credentials };
    const dropped: Packet[] = [];
    for (const packet of this.socket.sendBuffer.splice(0)) {
      const author = this.authors.get(packet);
      (author && this.isSameUser(author, next) ? this.socket.sendBuffer : dropped).push(packet);
      this.authors.set(packet, next);
    }
    this.current = this.lastConnected = next;
    // Deferred, so that a callback that throws or disconnects cannot interrupt the connect.
    for (const packet of dropped) queueMicrotask(() => this.failCallback(packet));
    if (dropped.length > 0) queueMicrotask(() => this.onError({ ...USER_CHANGED }));
  }

  private attributeLastEmit(): void {
    const packet = this.socket.sendBuffer.at(-1);
    if (!packet || this.authors.has(packet)) return;
    this.authors.set(packet, this.current);
    if (this.current.hasConnected || this.current.hasRequestedCredentials) return;
    // The user can change before the node is reachable. The connection reports a lasting failure.
    this.readCredentials().catch(() => undefined);
  }

  private isSameUser(author: Author, next: Author & { credentials: Credentials }): boolean {
    if (author.user !== undefined && next.user !== undefined) return author.user === next.user;
    if (author === this.lastConnected && this.socket.recovered) return true;
    if (author === this.current && !author.hasConnected) {
      return !author.credentials || subjectOf(author.credentials) === subjectOf(next.credentials);
    }
    const identity = identityOf(author.credentials ?? {});
    return identity !== undefined && identity === identityOf(next.credentials);
  }

  private failCallback({ id }: Packet): void {
    if (id === undefined) return;
    const { acks } = this.socket as unknown as SocketInternals;
    const callback = acks[id];
    Reflect.deleteProperty(acks, id);
    if (callback?.withError) callback.call(this.socket, Object.assign(new Error(USER_CHANGED.message), USER_CHANGED));
    else callback?.call(this.socket, { ok: false, error: { ...USER_CHANGED } });
  }
}
