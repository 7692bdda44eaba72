// Loads the credentials before Socket.IO opens a connection, because the node allows only a few
// seconds between the handshake and the login.
import type { Socket } from "socket.io-client";
import type { Credentials } from "./token.js";

/** Time after which a load that may hang gets a second one beside it. The first result counts. */
const RELOAD_INTERVAL_MS = 20_000;

type OpenCallback = (error?: Error) => void;

interface ConnectorEvents {
  onAttempt(): void;
  onSlowLoad(cause: Error): void;
  onFailedLoad(cause: unknown): void;
}

export class Connector {
  private readonly open: (callback?: OpenCallback) => void;
  /** The attempt to connect that waits for credentials. */
  private waiting?: { callback?: OpenCallback; timer?: ReturnType<typeof setTimeout> };
  private loaded?: Credentials;
  /** Whether a connection is open or being opened. */
  private isOpen = false;

  constructor(
    manager: Socket["io"],
    private readonly loadCredentials: () => Promise<Credentials>,
    private readonly events: ConnectorEvents,
  ) {
    this.open = manager.open.bind(manager);
    manager.open = (callback) => {
      if (this.waiting) this.waiting.callback ??= callback;
      else if (!this.isOpen) this.begin(callback);
      return manager;
    };
    manager.on("error", () => (this.isOpen = false));
    manager.on("close", () => {
      this.isOpen = false;
      this.cancel();
    });
  }

  /** Returns the credentials that were loaded for this connection, once. */
  take(): Credentials | undefined {
    const { loaded } = this;
    this.loaded = undefined;
    return loaded;
  }

  /** Discards the credentials that are loaded or loading, since they may be another user's. */
  invalidate(): void {
    if (this.waiting) this.begin(this.waiting.callback);
    else this.cancel();
  }

  private begin(callback?: OpenCallback): void {
    this.cancel();
    this.events.onAttempt();
    const attempt = (this.waiting = { callback });
    // Deferred, so that `getToken` can use the client that is being created.
    queueMicrotask(() => void this.load(attempt));
  }

  private async load(attempt: NonNullable<Connector["waiting"]>): Promise<void> {
    if (attempt !== this.waiting) return;
    attempt.timer = setTimeout(() => {
      void this.load(attempt);
      this.events.onSlowLoad(new Error(`no result after ${RELOAD_INTERVAL_MS} ms`));
    }, RELOAD_INTERVAL_MS);
    const [result] = await Promise.allSettled([this.loadCredentials()]);
    if (attempt !== this.waiting) return;
    this.cancel();
    if (result.status === "fulfilled") {
      this.loaded = result.value;
      this.isOpen = true;
      this.open(attempt.callback);
    } else {
      attempt.callback?.(new Error("could not get a token", { cause: result.reason }));
      this.events.onFailedLoad(result.reason);
    }
  }

  private cancel(): void {
    clearTimeout(this.waiting?.timer);
    this.waiting = this.loaded = undefined;
  }
}
