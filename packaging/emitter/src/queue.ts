import { isConnectError } from "./diagnosis";
import { Attempts, classifyCode, type Failure, NodeList } from "./failover";
import type { Answer, Node, Result } from "./node";
import { PROBE_TIMEOUT_MS, QuorumSearch } from "./quorum-search";

/** Emits in one request, and their bytes; a longer one goes alone. */
const MOST = { emits: 500, bytes: 256 << 10 };

const EXIT_REASON = "the process exited before a node confirmed the event";
const NOT_KEPT_REASON = "the node accepted the event without a quorum (kept: false), so it may be lost";

/** The queues that have events. They share one listener for the exit. */
const busyQueues = new Set<Queue>();

function abandonBusyQueues(): void {
  for (const queue of [...busyQueues]) queue.abandon();
}

/** An event that was given up, or that a node has accepted without keeping it. */
export interface Dropped {
  event: string;
  /** Why. */
  reason: string;
  /** The event's rooms, with `user:ID` for a user. Empty for a broadcast or a trading route. */
  rooms: string[];
  /** The trading route, from which the node derives the room. */
  path?: string;
}

/** Identifies an event in a report. */
export type EventLabel = Omit<Dropped, "reason">;

/** An emit as it waits. */
interface Waiting {
  nth: number;
  label: EventLabel;
  json: string;
  since: number;
}

/** What the queue tells of. */
export interface Listener {
  dropped(dropped: Dropped): void;
  /** Like `dropped`, while the process exits, so the report cannot wait. */
  abandoned(dropped: Dropped): void;
  /** The node cannot be reached or does not take anything, and why. */
  trouble(address: string, error: Error): void;
  /** It takes emits again. */
  well(): void;
}

/**
 * Emits in their order. Those that have come while the node was busy go together; all are repeated, with the
 * same ids, until the node has them or they are too old.
 */
export class Queue {
  private waiting: Waiting[] = [];
  /** The number of the latest event, whether it was queued or not. */
  private count = 0;
  private lastDropped = 0;
  /** The latest event that a flush has waited for, and so has reported on. */
  private lastFlushed = 0;
  /** The value of `lastFlushed` at the latest event. A flush ignores the drops up to this number. */
  private lastIgnored = 0;
  private running = false;
  private most = MOST.emits;
  private flushes: { upTo: number; done: () => void }[] = [];
  private readonly nodeList: NodeList;
  private readonly probes: QuorumSearch;

  constructor(
    /** The nodes, by address. */
    private readonly nodes: ReadonlyMap<string, Node>,
    private readonly listener: Listener,
    /** Emits that may wait. */
    private readonly limit: number,
    /** How long each may, in milliseconds. */
    private readonly patience: number,
  ) {
    this.nodeList = new NodeList([...nodes.keys()]);
    this.probes = new QuorumSearch(this.nodeList.addresses);
  }

  push(label: EventLabel, json: string): void {
    if (this.waiting.length >= this.limit) return this.reject(label, `${this.limit} events are already queued`);
    this.waiting.push({ nth: this.nextNumber(), label, json, since: Date.now() });
    if (!this.running) {
      this.running = true;
      if (busyQueues.size === 0) process.on("exit", abandonBusyQueues);
      busyQueues.add(this);
      // Together with what else is said in this turn.
      setImmediate(() => void this.run());
    }
  }

  /** Drops an event without queueing it. */
  reject(label: EventLabel, reason: string): void {
    this.drop({ nth: this.nextNumber(), label }, reason);
  }

  /** Implements `Emitter.flush`. */
  async flush(timeout?: number): Promise<boolean> {
    const [lastIgnored, upTo] = [this.lastIgnored, this.count];
    let timer: NodeJS.Timeout | undefined;
    const isSettled = await new Promise<boolean>((resolve) => {
      if (timeout !== undefined) timer = setTimeout(resolve, timeout, false);
      this.flushes.push({ upTo, done: () => resolve(true) });
      this.tell();
    });
    clearTimeout(timer);
    if (isSettled) this.lastFlushed = Math.max(this.lastFlushed, upTo);
    return isSettled && this.lastDropped <= lastIgnored;
  }

  /** Reports all events at the exit. That closes the connection, so the node skips a request that it has not read yet. */
  abandon(): void {
    for (const { label } of this.waiting.splice(0)) this.listener.abandoned({ ...label, reason: EXIT_REASON });
  }

  private nextNumber(): number {
    this.lastIgnored = this.lastFlushed;
    return (this.count += 1);
  }

  private async run(): Promise<void> {
    let attempts = new Attempts(this.nodeList);
    for (;;) {
      this.forget();
      this.tell();
      const emits = this.next();
      if (emits.length === 0) break;
      const failure = await this.send(emits, attempts);
      this.tell();
      if (failure) {
        const delayMs = Math.min(attempts.fail(failure, performance.now()), this.patience);
        await new Promise((done) => setTimeout(done, delayMs));
      } else {
        attempts = new Attempts(this.nodeList);
      }
    }
    attempts.giveUp();
    this.running = false;
    busyQueues.delete(this);
    if (busyQueues.size === 0) process.off("exit", abandonBusyQueues);
  }

  /** The first emits that fit into a request. */
  private next(): Waiting[] {
    let bytes = 0;
    const fits = ({ json }: Waiting, nth: number): boolean => {
      bytes += json.length;
      return nth === 0 || (nth < this.most && bytes <= MOST.bytes);
    };
    const end = this.waiting.findIndex((it, nth) => !fits(it, nth));
    return end === -1 ? [...this.waiting] : this.waiting.slice(0, end);
  }

  /** Sends emits, and takes away those that are settled. Returns the failure if some are not. */
  private async send(emits: Waiting[], { address, timeoutMs }: Attempts): Promise<Failure | undefined> {
    let answer: Answer;
    try {
      answer = await (this.nodes.get(address) as Node).post(emits.map(({ json }) => json), timeoutMs);
    } catch (error) {
      this.listener.trouble(address, error as Error);
      return { kind: isConnectError(error) ? "connection_failed" : "no_response", isTimeout: isTimeout(error) };
    }
    const { results, status, code, message, hint } = answer;
    if (results) {
      const failure = this.settle(emits, results, address);
      if (!failure && answer.isCutOff) await this.leaveCutOffNode(address);
      return failure;
    }
    // What is no answer of the node's is from a proxy, or from another server at a wrong address.
    if (status === 413 || (status === 400 && message)) {
      if (emits.length > 1) {
        // Whichever it is comes alone at last.
        this.most = emits.length >> 1;
      } else {
        this.waiting.shift();
        this.drop(emits[0] as Waiting, message || `the node answered ${status}`);
      }
      return undefined;
    }
    const said = [message, hint].filter((it) => it !== "").join("; ");
    this.listener.trouble(address, new Error(`the node answered ${status}${said && `: ${said}`}`));
    return { kind: classifyCode(code) ?? (status >= 500 ? "no_response" : "unavailable"), retryAfterMs: answer.after };
  }

  /** Selects the first other node that takes emits and is not cut off, if there is one. */
  private async leaveCutOffNode(cutOff: string): Promise<void> {
    for (const address of this.probes.planProbes(cutOff)) {
      try {
        const { results, isCutOff } = await (this.nodes.get(address) as Node).post([], PROBE_TIMEOUT_MS, PROBE_TIMEOUT_MS);
        this.probes.record(address, false);
        if (!results || isCutOff) continue;
        this.nodeList.current = address;
        return;
      } catch (error) {
        this.probes.record(address, isTimeout(error) || !isConnectError(error));
      }
    }
  }

  private settle(emits: Waiting[], results: Result[], address: string): Failure | undefined {
    this.most = Math.min(this.most * 2, MOST.emits);
    const left: Waiting[] = [];
    let trouble = "";
    let failure: Failure | undefined;
    emits.forEach((emit, nth) => {
      const error = results[nth]?.error;
      const kind = error && classifyCode(error.code);
      if (kind) {
        failure ??= { kind };
        left.push(emit);
        trouble ||= error.message;
      } else if (error) {
        this.drop(emit, error.message);
      } else if (results[nth]?.kept === false) {
        this.drop(emit, NOT_KEPT_REASON);
      }
    });
    this.waiting = [...left, ...this.waiting.slice(emits.length)];
    if (left.length === 0) {
      this.listener.well();
      return undefined;
    }
    this.listener.trouble(address, new Error(trouble));
    return failure;
  }

  /** Gives up what has waited for too long. */
  private forget(): void {
    const old = Date.now() - this.patience;
    while (this.waiting[0] && this.waiting[0].since < old) {
      this.drop(this.waiting.shift() as Waiting, `the node did not accept the event within ${this.patience / 1000} s`);
    }
  }

  private drop({ nth, label }: Pick<Waiting, "nth" | "label">, reason: string): void {
    this.lastDropped = Math.max(this.lastDropped, nth);
    this.listener.dropped({ ...label, reason });
  }

  private tell(): void {
    const first = this.waiting[0]?.nth ?? Number.POSITIVE_INFINITY;
    const done = this.flushes.filter(({ upTo }) => upTo < first);
    this.flushes = this.flushes.filter(({ upTo }) => upTo >= first);
    for (const flush of done) flush.done();
  }
}

function isTimeout(error: unknown): boolean {
  return (error as { code?: string }).code === "ETIMEDOUT";
}
