/**
 * Sends events to the clients of a Tidings node.
 *
 * | file | what it is |
 * |---|---|
 * | `target` | whom an event is for |
 * | `ids` | which values count as ids |
 * | `queue` | what waits, in order, and is repeated until the node has it |
 * | `node` | the node's HTTP API |
 * | `address` | where that is |
 * | `settings`, `failover`, `quorum-search`, `diagnosis` | shared with the entry `api` |
 */
import { randomBytes } from "node:crypto";
import { EventEmitter } from "node:events";
import { inspect, types } from "node:util";
import { describeInvalid, formatId } from "./ids";
import { Node } from "./node";
import { type Dropped, type EventLabel, Queue } from "./queue";
import { type NodeOptions, readAddresses, readKey } from "./settings";
import { Target } from "./target";

export type { Dropped, Target };

/** Where the node is, and how much is kept for it. */
export interface Options extends NodeOptions {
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
  /** The last reported error of each address. */
  private readonly complaints = new Map<string, string>();
  /** Resolves once the latest report is out. */
  private reported: Promise<void> | undefined;

  constructor(options: Options = {}) {
    const newId = ids();
    super((event, fields) => {
      const label: EventLabel = { event, rooms: [...((fields.rooms ?? []) as string[])] };
      if (fields.path) label.path = fields.path as string;
      if (fields.invalid) return this.queue.reject(label, fields.invalid as string);
      let json: string;
      try {
        json = JSON.stringify({ ...fields, application: options.application, id: newId() });
      } catch (error) {
        return this.queue.reject(label, `cannot encode the event as JSON: ${(error as Error).message}`);
      }
      this.queue.push(label, json);
    });
    const key = readKey(options);
    const listener = {
      dropped: (dropped: Dropped) => this.tell("dropped", dropped, describeDrop(dropped)),
      abandoned: (dropped: Dropped) => this.reportAtExit(dropped),
      trouble: (address: string, error: Error) => this.trouble(address, error),
      well: () => this.complaints.clear(),
    };
    const nodes = new Map(readAddresses(options).map((address) => [address, new Node(address, key, options.ca)]));
    this.queue = new Queue(nodes, listener, options.queue ?? 10_000, options.patience ?? 100_000);
  }

  /**
   * Has `listener` hear of each event that was given up or not kept (`dropped`), or of what keeps the node from
   * taking any (`trouble`): once for each new reason. Without one, the process warns.
   */
  on(name: "dropped", listener: (dropped: Dropped) => void): this;
  on(name: "trouble", listener: (error: Error) => void): this;
  on(name: Event, listener: (about: never) => void): this {
    this.listeners.on(name, listener as () => void);
    return this;
  }

  /**
   * Waits until each earlier event has arrived or was dropped, and all reports so far are out. Returns `false` on
   * timeout, and after a drop. A drop counts until a flush has waited for that event and another one is emitted.
   */
  async flush(timeout?: number): Promise<boolean> {
    const isFlushed = await this.queue.flush(timeout);
    await this.reported;
    return isFlushed;
  }

  /** A user's portfolio has changed: `portfolio:updated`. */
  emitPortfolioUpdate(userId: string, data: unknown): true {
    return this.call("portfolio:updated", ["users", userId, "portfolio"], data);
  }

  /** A user's order was carried out: `trade:executed`. */
  emitTradeExecuted(userId: string, trade: unknown): true {
    return this.call("trade:executed", ["users", userId, "trades", "executed"], trade);
  }

  /** A user's order has failed: `trade:failed`. The user sees the `name` and `message` of an `Error`. */
  emitTradeFailed(userId: string, error: unknown): true {
    return this.call("trade:failed", ["users", userId, "trades", "failed"], withErrorText(error));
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
    const names = steps.map(formatId);
    const index = names.indexOf(undefined);
    const invalid = index === -1 ? undefined : describeInvalid("a user id or symbol", steps[index]);
    try {
      this.take(event, { path: `/api/v1/${names.map((name) => encodeURIComponent(name ?? "")).join("/")}`, data, invalid });
    } catch {
      this.queue.reject({ event, rooms: [] }, `${names.join("/")} contains a lone surrogate`);
    }
    return true;
  }

  private reportAtExit(dropped: Dropped): void {
    if (this.listeners.emit("dropped", dropped)) return;
    // `emitWarning` waits for the next tick, which never comes.
    process.emit("warning", Object.assign(new Error(describeDrop(dropped)), { name: "Warning", code: "TIDINGS_EMITTER" }));
  }

  private trouble(address: string, error: Error): void {
    const isReported = [...this.complaints.values()].includes(error.message);
    this.complaints.set(address, error.message);
    if (isReported) return;
    this.tell("trouble", error, error.message);
  }

  /** Tells listeners, outside of whatever goes on: what they throw is theirs. */
  private tell(name: Event, about: Dropped | Error, warning: string): void {
    // An event that is sent from there must not keep the process from everything else.
    this.reported = new Promise((resolve) => {
      setImmediate(() => {
        try {
          if (!this.listeners.emit(name, about)) process.emitWarning(warning, { code: "TIDINGS_EMITTER" });
        } finally {
          // A warning is printed in the next tick.
          process.nextTick(resolve);
        }
      });
    });
  }
}

function describeDrop({ event, reason, rooms, path }: Dropped): string {
  const target = rooms.length > 0 ? `rooms ${inspect(rooms, { maxArrayLength: 5, breakLength: Infinity })}` : path;
  return `${event} was dropped: ${reason}${target ? ` (${target})` : ""}`;
}

/** Adds an error's `name` and `message`, which JSON omits. An error with `toJSON` has chosen its own fields. */
function withErrorText(error: unknown): unknown {
  if (!(error instanceof Error || types.isNativeError(error)) || "toJSON" in error) return error;
  // Deferred to the encoding, which reports a getter that throws.
  return { toJSON: () => ({ ...error, name: error.name, message: error.message }) };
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
