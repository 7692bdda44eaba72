// Presents the credentials, renews tokens, and retries logins that Socket.IO gives up on.
import type { Socket } from "socket.io-client";
import { Connector } from "./connector.js";
import { EmitAuthors } from "./emit-authors.js";
import { onConnectReply, type Reply } from "./protocol.js";
import { type Credentials, identityOf, renewalDelayMs } from "./token.js";
import type { ClientError, ConnectOptions } from "./types.js";

// Each attempt counts against the connection limit of the address, which other users may share.
const MAX_EXPIRED_DELAY_MS = 600_000;
const MAX_UNAVAILABLE_DELAY_MS = 30_000;
// `getToken` fails throughout an outage, so a long delay would postpone the reconnect.
const MAX_TOKEN_DELAY_MS = 4000;
const TEMPORARY_CODES = ["token_unavailable", "unavailable", "rate_limited"];

interface LoginEvents {
  onConnect(isSameUser: boolean): void;
  onRenewed(): void;
  onRejected(): void;
  onError(error: ClientError): void;
}

export class Login {
  private readonly authors: EmitAuthors;
  /** Absent if the credentials are fixed. */
  private readonly connector?: Connector;
  /** Connects without beginning a new login, unlike the application's `socket.connect()`. */
  private readonly reconnect: () => Socket;
  private credentials: Credentials = {};
  /** Identity of the last credentials that the node accepted. */
  private identity?: string;
  /** Whether the node can ask the application about this login again. */
  private canRecheck = false;
  private failures = 0;
  /** Timer of the next renewal or retry. */
  private timer?: ReturnType<typeof setTimeout>;
  private isWaitingToRetry = false;
  /** Changes with the connection, so that a slow `getToken` cannot affect the next one. */
  private generation = 0;
  /** Whether `refresh` was called after the last call of `getToken`. */
  private isOutdated = false;
  /** The last renewal. They run one at a time, so that an older token cannot replace a newer one. */
  private renewal = Promise.resolve();

  constructor(
    private readonly socket: Socket,
    private readonly options: ConnectOptions,
    private readonly events: LoginEvents,
  ) {
    this.authors = new EmitAuthors(socket, () => loadCredentials(options), events.onError);
    if (options.getToken || typeof options.auth === "function") {
      this.connector = new Connector(socket.io, () => this.authors.readCredentials(), {
        onAttempt: () => this.cancelUnlessRetrying(),
        onSlowLoad: (cause) => events.onError(tokenError(cause)),
        onFailedLoad: (cause) => this.handleFailedLoad(cause),
      });
    }
    this.reconnect = socket.connect.bind(socket);
    let hasStarted = false;
    socket.connect = () => {
      if (hasStarted && !socket.active) this.authors.beginLogin();
      if (!socket.active) this.connector?.invalidate();
      hasStarted = true;
      return this.reconnect();
    };
    const disconnect = socket.disconnect.bind(socket);
    socket.disconnect = () => {
      this.cancel();
      return disconnect();
    };
    onConnectReply(socket, ({ recheck }) => (this.canRecheck = Boolean(recheck)));
    socket.auth = (send) => void this.authenticate(send);
    socket.on("connect", () => this.handleConnect());
    socket.on("connect_error", (error) => this.handleConnectError(error));
    socket.io.on("close", () => this.cancelUnlessRetrying());
    socket.on("disconnect", () => this.cancel());
  }

  cancel(): void {
    this.generation++;
    this.isWaitingToRetry = false;
    clearTimeout(this.timer);
  }

  /** Renews the token, or the claims of a cookie. Offline, the next connection does. */
  refresh(): Promise<void> {
    if (this.options.getToken) this.authors.handleRefresh();
    this.connector?.invalidate();
    if (this.isWaitingToRetry) {
      this.cancel();
      this.reconnect();
    }
    this.isOutdated = true;
    const renewIfOutdated = (): Promise<void> | void => (this.isOutdated && this.socket.connected ? this.renew() : undefined);
    return (this.renewal = this.renewal.then(renewIfOutdated, renewIfOutdated));
  }

  private async authenticate(send: (auth: object) => void): Promise<void> {
    this.cancel();
    this.isOutdated = false;
    this.renewal = Promise.resolve();
    const { generation } = this;
    try {
      const credentials = await (this.connector?.take() ?? this.authors.readCredentials());
      if (generation !== this.generation) return;
      this.credentials = credentials;
      send({ ...this.credentials, withRooms: true, withRequests: true });
    } catch (cause) {
      if (generation === this.generation) this.handleFailedLoad(cause);
    }
  }

  /** Another namespace may open or close the shared connection while this one waits to retry. */
  private cancelUnlessRetrying(): void {
    if (this.socket.active || !this.isWaitingToRetry) this.cancel();
  }

  private handleFailedLoad(cause: unknown): void {
    this.socket.disconnect();
    this.retry(MAX_TOKEN_DELAY_MS);
    this.events.onError(tokenError(cause));
  }

  private handleConnect(): void {
    this.authors.handleConnect(this.credentials);
    const previous = this.identity;
    this.identity = identityOf(this.credentials);
    this.failures = 0;
    this.scheduleRenewal();
    this.events.onConnect(previous !== undefined && previous === this.identity);
    if (this.isOutdated) void this.refresh();
  }

  private handleConnectError({ message, data }: Error & { data?: { code?: string } }): void {
    if (this.socket.active) return;
    const code = data?.code ?? "unauthorized";
    // The next token may be valid, as after a rotation of keys. Until then, the client counts as logged out.
    if (code === "invalid_token" && this.connector) this.retry(MAX_EXPIRED_DELAY_MS);
    if (code === "expired_token" && this.connector) this.retry(MAX_EXPIRED_DELAY_MS);
    else if (code === "rate_limited" || code === "unavailable") this.retry(MAX_UNAVAILABLE_DELAY_MS);
    else this.events.onRejected();
    this.events.onError({ code, message });
  }

  private retry(maxDelayMs: number): void {
    this.isWaitingToRetry = true;
    const delay = Math.min(1000 * 4 ** this.failures, maxDelayMs);
    if (delay < maxDelayMs) this.failures++;
    this.timer = setTimeout(this.reconnect, delay + Math.random() * 500);
  }

  private scheduleRenewal(maxDelayMs = Infinity): void {
    const tokenDelay = this.options.getToken && renewalDelayMs(this.credentials.token, Date.now());
    const delay = Math.min(tokenDelay ?? Infinity, maxDelayMs);
    if (delay < Infinity) this.timer = setTimeout(() => void this.refresh(), delay);
  }

  private async renew(): Promise<void> {
    clearTimeout(this.timer);
    this.isOutdated = false;
    const { generation } = this;
    let error: ClientError | undefined;
    try {
      const token = await this.options.getToken?.();
      if (generation !== this.generation) return;
      const isNew = this.options.getToken && (token || undefined) !== this.credentials.token;
      error = await (isNew ? this.present(token) : this.recheck());
    } catch (cause) {
      error = tokenError(cause);
    }
    if (generation !== this.generation) return;
    const isTemporary = error && TEMPORARY_CODES.includes(error.code);
    if (!isTemporary) this.failures = 0;
    this.scheduleRenewal(isTemporary ? Math.min(1000 * 4 ** this.failures++, MAX_UNAVAILABLE_DELAY_MS) : Infinity);
    if (error) this.events.onError(error);
  }

  /** Replaces the socket's token, or reconnects if the user has changed, or logged in or out. */
  private async present(token: string | null | undefined): Promise<ClientError | undefined> {
    const reply: Reply | undefined = token && this.credentials.token ? await this.socket.emitWithAck("auth:refresh", { token }) : undefined;
    if (reply?.ok) {
      this.credentials.token = token;
      this.identity = identityOf(this.credentials);
      this.events.onRenewed();
    } else if (!reply || reply.error.code === "user_mismatch") {
      this.reconnectAsAnyUser();
    } else {
      return reply.error;
    }
  }

  /** Gets the current claims for unchanged credentials. Only a new connection can present a new cookie. */
  private async recheck(): Promise<ClientError | undefined> {
    if (this.canRecheck) {
      const reply: Reply = await this.socket.emitWithAck("auth:refresh", {});
      if (!reply.ok) return reply.error;
      this.events.onRenewed();
    } else if (!this.options.getToken && Object.keys(this.credentials).length === 0) {
      this.reconnectAsAnyUser();
    }
  }

  private reconnectAsAnyUser(): void {
    this.socket.io.engine.close();
    this.authors.beginLogin();
  }
}

async function loadCredentials({ auth, getToken }: ConnectOptions): Promise<Credentials> {
  const fields = typeof auth === "function" ? await new Promise<object>((resolve) => auth(resolve)) : auth;
  const token = await getToken?.();
  return { ...fields, ...(token ? { token } : {}) };
}

function tokenError(cause: unknown): ClientError {
  return { code: "token_unavailable", message: `could not get a token: ${String(cause)}`, cause };
}
