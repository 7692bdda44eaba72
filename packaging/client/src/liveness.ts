// Ends a connection that is dead: it closed during its handshake, expired in a sleep, or is silent after a request.
import type { Socket } from "socket.io-client";
import { LEAVE_EVENT, onConnectReply, type Reply } from "./protocol.js";
import { MAX_TIMER_MS } from "./token.js";

const MAX_REQUEST_SILENCE_MS = 60_000;
const MAX_PROBE_SILENCE_MS = 8000;
/** After a brief absence, silence more likely means that a large packet is in transit. */
const MAX_TAB_SWITCH_SILENCE_MS = 20_000;
const MAX_TAB_SWITCH_MS = 10_000;

type Engine = Socket["io"]["engine"];

export class Liveness {
  /** Whether nothing has arrived since the page woke. */
  isInDoubt = false;
  private isProbing = false;
  /** Whether the node is known to answer a probe. A linked server would not. */
  private canProbe = false;
  private lastDataAt = 0;
  private hiddenAt = -Infinity;
  private engine?: Engine;
  /** Wall-clock time at which the next ping is overdue. Timers stand still during a sleep. */
  private expiresAt = Infinity;
  private readonly listening = new AbortController();

  constructor(
    private readonly socket: Socket,
    /** Called when a connection in doubt turns out to be alive. */
    private readonly onAlive: () => void,
  ) {
    onConnectReply(socket, ({ user }) => (this.canProbe = user !== undefined));
    const open = socket.io.open.bind(socket.io);
    socket.io.open = (callback) => {
      const manager = open(callback);
      if (manager.engine !== this.engine) this.watch(manager.engine);
      return manager;
    };
    socket.on("disconnect", () => (this.isInDoubt = this.isProbing = false));
    // Capturing runs ahead of the page's own handlers, which may emit.
    const options = { capture: true, signal: this.listening.signal };
    const { document } = globalThis as { document?: Document };
    const probe = (): void => this.probe();
    document?.addEventListener("visibilitychange", () => this.handleVisibility(document.hidden), options);
    document?.addEventListener("resume", probe, options);
    for (const name of ["online", "pageshow"]) globalThis.addEventListener?.(name, probe, options);
    globalThis.addEventListener?.("focus", () => this.check(), options);
    globalThis.addEventListener?.("offline", () => this.abortHandshake(), options);
  }

  /** Returns whether the socket is connected, and ends its connection if that has expired. */
  check(): boolean {
    const { engine } = this;
    if (engine?.readyState !== "open") return false;
    if (Date.now() <= this.expiresAt) return this.socket.connected;
    queueMicrotask(() => abort(engine));
    return false;
  }

  /** Sends a request, whose reply may take as long as other data arrives ahead of it. */
  request(name: string, args: unknown[], onReply: (reply: Reply) => void, maxSilenceMs = MAX_REQUEST_SILENCE_MS): void {
    const closeIfSilent = (): void => {
      const remainingMs = this.lastDataAt + maxSilenceMs - performance.now();
      if (remainingMs > 0) timer = setTimeout(closeIfSilent, remainingMs);
      else abort(this.socket.io.engine);
    };
    let timer = setTimeout(closeIfSilent, maxSilenceMs);
    // This timeout overrides `ackTimeout`, and makes a disconnect run the callback.
    this.socket.timeout(MAX_TIMER_MS).emit(name, ...args, (error: Error | null, reply: Reply) => {
      clearTimeout(timer);
      if (!error) onReply(reply);
    });
  }

  close(): void {
    this.listening.abort();
  }

  private watch(engine: Engine): void {
    this.engine = engine;
    failOnEarlyClose(engine);
    engine.on("data", () => engine === this.engine && this.handleData());
    engine.once("handshake", ({ pingInterval, pingTimeout }) => {
      const extend = (): void => void (this.expiresAt = Date.now() + pingInterval + pingTimeout);
      engine.on("ping", extend);
      extend();
    });
  }

  /** Engine.IO's own `offline` listener skips every second engine of a page. */
  private abortHandshake(): void {
    if (this.engine?.readyState === "opening") abort(this.engine, "network connection lost");
  }

  private handleVisibility(isHidden: boolean): void {
    if (isHidden) this.hiddenAt = Date.now();
    else if (Date.now() - this.hiddenAt < MAX_TAB_SWITCH_MS) this.probe(MAX_TAB_SWITCH_SILENCE_MS);
    else this.probe();
  }

  /** Leaves no rooms to get a reply, because Engine.IO lets only the server ping. */
  private probe(maxSilenceMs = MAX_PROBE_SILENCE_MS): void {
    if (!this.check() || !this.canProbe || this.isProbing) return;
    this.isInDoubt = this.isProbing = true;
    this.request(LEAVE_EVENT, [[]], () => (this.isProbing = false), maxSilenceMs);
  }

  private handleData(): void {
    this.lastDataAt = performance.now();
    if (!this.isInDoubt) return;
    this.isInDoubt = false;
    this.onAlive();
  }
}

/** Turns a close during the handshake into an error. Socket.IO ignores such a close, and would wait for its timeout. */
function failOnEarlyClose(engine: Engine): void {
  const fail = (reason: string, details?: object): void => {
    if (reason === "transport close") emitOn(engine, "error", Object.assign(new Error(reason), details));
  };
  engine.on("close", fail).once("open", () => engine.off("close", fail));
}

/** Closes a connection at once, whereas `engine.close` waits for unsent data. */
function abort({ transport }: Engine, description = "the node is silent"): void {
  emitOn(transport, "close", { description });
}

/** Emits an event that Engine.IO's types reserve for the library. */
function emitOn(emitter: Engine | Engine["transport"], name: string, details: object): void {
  (emitter as unknown as { emit(name: string, details: object): void }).emit(name, details);
}
