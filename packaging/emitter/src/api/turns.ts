/** Limits the calls in progress, and so the connections. The Python package has the same limit in `transport.py`. */

const MAX_CALLS = 64;

export class Turns {
  /** When one of these calls last got its final response. */
  answeredAt = -Infinity;
  /** When each call in progress ends at the latest. Cloudflare Workers abandon the calls of a cancelled request. */
  private readonly running = new Set<{ endsAt: number }>();
  private readonly waiting: (() => void)[] = [];

  /** Runs `call`, which takes at most `maxMs`, after the earlier ones have started. */
  async run<Result>(maxMs: number, call: () => Promise<Result>): Promise<Result> {
    const turn = { endsAt: Infinity };
    const start = (): void => {
      turn.endsAt = performance.now() + maxMs;
      this.running.add(turn);
    };
    this.startWaitingCalls();
    if (this.running.size < MAX_CALLS) start();
    else {
      // A Worker's request also needs a timer of its own, or it counts as hung.
      const timer = setInterval(() => this.startWaitingCalls(), maxMs);
      await new Promise<void>((resolve) => this.waiting.push(() => resolve(start())));
      clearInterval(timer);
    }
    try {
      return await call();
    } finally {
      this.running.delete(turn);
      this.startWaitingCalls();
    }
  }

  private startWaitingCalls(): void {
    if (this.running.size < MAX_CALLS && this.waiting.length === 0) return;
    const now = performance.now();
    for (const turn of this.running) if (turn.endsAt < now) this.running.delete(turn);
    while (this.running.size < MAX_CALLS && this.waiting.length > 0) this.waiting.shift()?.();
  }
}
