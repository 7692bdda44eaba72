/**
 * Delivers the last events of a server that closes or exits. They travel to the node over the link, and from there back
 * through this process to the clients of the application's port, so those connections must outlive the server a little.
 */
import type { Duplex } from "node:stream";
import { closeAfterFlush, type Exchange } from "./exchange";
import { DISCONNECT, type ToNode } from "./words";

/** Maximum time for which a closed server keeps relaying. */
export const DRAIN_TIMEOUT_MS = 5000;

/** Maximum time for which an exiting process waits for the node. */
const EXIT_TIMEOUT_MS = 1000;

/** Time for which an exchange is relayed if the node does not end it, because its client belongs to another server. */
const LINGER_MS = 100;

/** The exchanges and client connections of a closed server, until they have ended. */
export class Drain {
  /** Resolves when every client connection is closed. */
  readonly done: Promise<void>;

  constructor(
    private readonly exchanges: Set<Exchange>,
    clients: Duplex[],
  ) {
    const busy = new Set([...exchanges].map(({ client }) => client));
    for (const client of clients) if (!busy.has(client) && !client.writableEnded) closeAfterFlush(client);
    const linger = setInterval(() => this.endLingering(), LINGER_MS).unref();
    const deadline = setTimeout(() => clients.forEach((client) => client.destroy()), DRAIN_TIMEOUT_MS).unref();
    const closed = clients.map((client) => new Promise((resolve) => client.once("close", resolve)));
    this.done = Promise.all(closed).then(() => {
      clearInterval(linger);
      clearTimeout(deadline);
    });
  }

  /** Closes the client's connection if `exchange` is one of those being drained. */
  finished(exchange: Exchange): void {
    if (this.exchanges.delete(exchange)) exchange.closeClient();
  }

  private endLingering(): void {
    for (const exchange of this.exchanges) {
      if (exchange.isClosing || exchange.client.writableNeedDrain) continue;
      exchange.upstream.destroy();
      this.finished(exchange);
    }
  }
}

/** Relays what the nodes send until they have ended the exchanges, without the event loop. */
export function drainBeforeExit(all: Exchange[]): void {
  const startedAt = performance.now();
  const sleeper = new Int32Array(new SharedArrayBuffer(4));
  // Over TLS, a second write would wait for the event loop. So each client gets one.
  for (const { client } of all) client.cork();
  for (let open = all; open.length > 0; Atomics.wait(sleeper, 0, 0, 1)) {
    const elapsed = performance.now() - startedAt;
    open = open.filter((it) => it.upstream.readNow() && elapsed < (it.isClosing ? EXIT_TIMEOUT_MS : LINGER_MS));
  }
  for (const { client } of all) while (client.writableCorked > 0) client.uncork();
}

/**
 * Returns the unsent messages that an exiting process should still send. Engine.IO writes a client's first packet of a
 * tick at once and buffers the others, so a DISCONNECT behind an event is lost in an exit, and the client reconnects.
 * Sending it would keep the clients of `emit(); disconnectSockets(); exit()` away for good.
 *
 * Such a DISCONNECT therefore becomes a close of the connection. The `action` that follows for the clients of other
 * servers then no longer finds this one.
 */
export function replaceLateDisconnects(messages: ToNode[]): ToNode[] {
  const writtenTo = new Set<number>();
  let hasBroadcast = false;
  return messages.map((message) => {
    if ("emit" in message || "ask" in message) hasBroadcast = true;
    if (!("packet" in message)) return message;
    const { c, p } = message.packet;
    const isLate = hasBroadcast || writtenTo.has(c);
    writtenTo.add(c);
    return isLate && p[0].startsWith(DISCONNECT) ? { close: { c } } : message;
  });
}

const exitHooks = new Set<() => void>();

function runExitHooks(): void {
  for (const hook of exitHooks) hook();
}

/** Runs `hook` when the process exits. All servers share one listener. */
export function addExitHook(hook: () => void): void {
  if (exitHooks.size === 0) process.on("exit", runExitHooks);
  exitHooks.add(hook);
}

export function removeExitHook(hook: () => void): void {
  if (exitHooks.delete(hook) && exitHooks.size === 0) process.off("exit", runExitHooks);
}
