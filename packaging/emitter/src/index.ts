/**
 * Sends events to the clients of a Tidings node.
 *
 * | file | what it is |
 * |---|---|
 * | `target` | whom an event is for |
 * | `queue` | what waits, in order, and is repeated until the node has it |
 * | `node` | the node's HTTP API |
 * | `address` | where that is |
 */
import { randomBytes } from "node:crypto";
import { EventEmitter } from "node:events";
import { address, meant, secret } from "./address";
import { Node } from "./node";
import { type Dropped, Queue } from "./queue";
import { Target } from "./target";

export type { Dropped, Target };

/** Where the node is, and how much is kept for it. */
export interface Options {
  /** The address of its private listener; else `TIDINGS_URL`; else `http://127.0.0.1:8081`. */
  url?: string;
  /** An API key with the scope `emit`; else `TIDINGS_API_KEY`. */
  key?: string;
  /** A PEM file with the authorities that may vouch for a node at `https://`; else those that Node.js trusts may. */
  ca?: string;
  /** The `application` of the Socket.IO servers whose clients get the events. */
  application?: string;
  /** Events that may wait for the node: 10,000. */
  queue?: number;
  /** How long each may, in milliseconds: 100,000. The node knows repeats for 120 s. */
  patience?: number;
}

type Event = "dropped" | "trouble";

/**
 * Sends events in their order. No call throws or has to be waited for. Only the constructor throws, if the
 * address or the file of authorities is none.
 */
export class Emitter extends Target {
  private readonly listeners = new EventEmitter();
  private readonly queue: Queue;
  private complaint = "";

  constructor(options: Options = {}) {
    const newId = ids();
    super((event, fields) => {
      let json: string;
      try {
        json = JSON.stringify({ ...fields, application: options.application, id: newId() });
      } catch (error) {
        return this.dropped({ event, reason: `cannot encode the event as JSON: ${(error as Error).message}` });
      }
      this.queue.push(event, json);
    });
    const { env } = process;
    const named = meant(options.url) || meant(env.TIDINGS_URL) || "http://127.0.0.1:8081";
    // Linked servers read the same variable, which names all nodes to them.
    const url = address(named.split(",")[0] as string);
    const key = secret(options.key) || secret(env.TIDINGS_API_KEY);
    const listener = {
      dropped: (dropped: Dropped) => this.dropped(dropped),
      trouble: (error: Error) => this.trouble(error),
      well: () => void (this.complaint = ""),
    };
    const node = new Node(url, key, options.ca);
    this.queue = new Queue(node, listener, options.queue ?? 10_000, options.patience ?? 100_000);
  }

  /**
   * Has `listener` hear of each event that was given up (`dropped`), or of what keeps the node from taking any
   * (`trouble`): once for each new reason. Without one, the process warns.
   */
  on(name: "dropped", listener: (dropped: Dropped) => void): this;
  on(name: "trouble", listener: (error: Error) => void): this;
  on(name: Event, listener: (about: never) => void): this {
    this.listeners.on(name, listener as () => void);
    return this;
  }

  /** Waits until all that was sent before has arrived or was given up; `false` if the time is over first. */
  flush(timeout?: number): Promise<boolean> {
    const flushed = this.queue.flush().then(() => true);
    if (timeout === undefined) return flushed;
    return new Promise((resolve) => {
      const timer = setTimeout(() => resolve(false), timeout);
      void flushed.then(() => {
        clearTimeout(timer);
        resolve(true);
      });
    });
  }

  /** A user's portfolio has changed: `portfolio:updated`. */
  emitPortfolioUpdate(userId: string, data: unknown): true {
    return this.call("portfolio:updated", ["users", userId, "portfolio"], data);
  }

  /** A user's order was carried out: `trade:executed`. */
  emitTradeExecuted(userId: string, trade: unknown): true {
    return this.call("trade:executed", ["users", userId, "trades", "executed"], trade);
  }

  /** A user's order has failed: `trade:failed`. */
  emitTradeFailed(userId: string, error: unknown): true {
    return this.call("trade:failed", ["users", userId, "trades", "failed"], error);
  }

  /** A quote for one user: `watchlist:quote`. */
  emitWatchlistQuote(userId: string, symbol: string, quote: object): true {
    return this.call("watchlist:quote", ["users", userId, "quotes", symbol], quote);
  }

  /** A quote for all who watch the symbol: `watchlist:quote`. */
  emitQuote(symbol: string, quote: object): true {
    return this.call("watchlist:quote", ["quotes", symbol], quote);
  }

  private call(event: string, steps: string[], data: unknown): true {
    try {
      this.take(event, { path: `/api/v1/${steps.map(encodeURIComponent).join("/")}`, data });
    } catch {
      this.dropped({ event, reason: `${steps.join("/")} contains a lone surrogate` });
    }
    return true;
  }

  private dropped(dropped: Dropped): void {
    this.tell("dropped", dropped, `${dropped.event} was dropped: ${dropped.reason}`);
  }

  private trouble(error: Error): void {
    if (error.message === this.complaint) return;
    this.complaint = error.message;
    this.tell("trouble", error, error.message);
  }

  /** Tells listeners, outside of whatever goes on: what they throw is theirs. */
  private tell(name: Event, about: Dropped | Error, warning: string): void {
    // An event that is sent from there must not keep the process from everything else.
    setImmediate(() => {
      if (this.listeners.emit(name, about)) return;
      process.emitWarning(warning, { code: "TIDINGS_EMITTER" });
    });
  }
}

/** Ids that no other process has. */
function ids(): () => string {
  let drawn = "";
  let count = 0;
  return () => {
    // Not before the first event: a snapshot may be started many times. Copies of a machine go on at different times.
    drawn ||= randomBytes(9).toString("base64url");
    return `${drawn}-${(count += 1)}-${process.hrtime.bigint().toString(36)}`;
  };
}
