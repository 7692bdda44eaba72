import type { Answer, Node, Result } from "./node";

/** Emits in one request, and their bytes; a longer one goes alone. */
const MOST = { emits: 500, bytes: 256 << 10 };

/** How long to wait before the first and the latest repeat, in milliseconds. */
const AGAIN = { first: 50, latest: 2000 };

/** What may be tried again: the node, not the emit, is at fault. */
const PASSING: ReadonlySet<string> = new Set(["unavailable", "draining", "internal", "rate_limited", "timeout"]);

/** An event that was given up. */
export interface Dropped {
  event: string;
  /** Why. */
  reason: string;
}

/** An emit as it waits. */
interface Waiting {
  nth: number;
  event: string;
  json: string;
  since: number;
}

/** What the queue tells of. */
export interface Listener {
  dropped(dropped: Dropped): void;
  /** The node cannot be reached or does not take anything, and why. */
  trouble(error: Error): void;
  /** It takes emits again. */
  well(): void;
}

/**
 * Emits in their order. Those that have come while the node was busy go together; all are repeated, with the
 * same ids, until the node has them or they are too old.
 */
export class Queue {
  private waiting: Waiting[] = [];
  private count = 0;
  private running = false;
  private most = MOST.emits;
  private flushes: { upTo: number; done: () => void }[] = [];

  constructor(
    private readonly node: Node,
    private readonly listener: Listener,
    /** Emits that may wait. */
    private readonly limit: number,
    /** How long each may, in milliseconds. */
    private readonly patience: number,
  ) {}

  push(event: string, json: string): void {
    if (this.waiting.length >= this.limit) {
      return this.listener.dropped({ event, reason: `${this.limit} events are already queued` });
    }
    this.waiting.push({ nth: (this.count += 1), event, json, since: Date.now() });
    if (!this.running) {
      this.running = true;
      // Together with what else is said in this turn.
      setImmediate(() => void this.run());
    }
  }

  /** Ready once all that waits now has arrived or was given up. */
  flush(): Promise<void> {
    return new Promise((done) => {
      this.flushes.push({ upTo: this.count, done });
      this.tell();
    });
  }

  private async run(): Promise<void> {
    let pause = AGAIN.first;
    for (;;) {
      this.forget();
      const emits = this.next();
      if (emits.length === 0) break;
      const wait = await this.send(emits);
      this.tell();
      if (wait === undefined) {
        pause = AGAIN.first;
      } else {
        await new Promise((done) => setTimeout(done, Math.max(wait, pause * (0.5 + Math.random() / 2))));
        pause = Math.min(pause * 2, AGAIN.latest);
      }
    }
    this.running = false;
    this.tell();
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

  /** Sends emits, and takes away those that are settled. Answers how long to wait if some are not. */
  private async send(emits: Waiting[]): Promise<number | undefined> {
    let answer: Answer;
    try {
      answer = await this.node.post(emits.map(({ json }) => json));
    } catch (error) {
      this.listener.trouble(error as Error);
      return 0;
    }
    const { results, status, message, hint } = answer;
    if (results) return this.settle(emits, results, answer.after);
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
    this.listener.trouble(new Error(`the node answered ${status}${said && `: ${said}`}`));
    return answer.after;
  }

  private settle(emits: Waiting[], results: Result[], after: number): number | undefined {
    this.most = Math.min(this.most * 2, MOST.emits);
    const left: Waiting[] = [];
    let trouble = "";
    emits.forEach((emit, nth) => {
      const error = results[nth]?.error;
      if (error && PASSING.has(error.code)) {
        left.push(emit);
        trouble ||= error.message;
      } else if (error) {
        this.drop(emit, error.message);
      }
    });
    this.waiting = [...left, ...this.waiting.slice(emits.length)];
    if (left.length === 0) {
      this.listener.well();
      return undefined;
    }
    this.listener.trouble(new Error(trouble));
    return after;
  }

  /** Gives up what has waited for too long. */
  private forget(): void {
    const old = Date.now() - this.patience;
    while (this.waiting[0] && this.waiting[0].since < old) {
      this.drop(this.waiting.shift() as Waiting, `the node did not accept the event within ${this.patience / 1000} s`);
    }
  }

  private drop({ event }: Waiting, reason: string): void {
    this.listener.dropped({ event, reason });
  }

  private tell(): void {
    const first = this.waiting[0]?.nth ?? Number.POSITIVE_INFINITY;
    const done = this.flushes.filter(({ upTo }) => upTo < first);
    this.flushes = this.flushes.filter(({ upTo }) => upTo >= first);
    for (const flush of done) flush.done();
  }
}
