/** Decides which other nodes to try after one has responded that it is cut off. Python has this in `quorum_search.py`. */

/** Attempts that a call may always make. One address may be a balancer in front of all nodes. */
const MIN_ATTEMPTS = 4;
/** Time for which a silent address is skipped. Otherwise every call at a last survivor would wait for its timeout. */
const SILENCE_TTL_MS = 30_000;
/** Limits the probes of a client that stays at a last survivor. */
const MIN_PROBE_INTERVAL_MS = 1000;

/** How long a probe, which is an empty batch, may take. The next emit waits for it. */
export const PROBE_TIMEOUT_MS = 1000;

export class QuorumSearch {
  private readonly silentAt = new Map<string, number>();
  private probedAt = -Infinity;

  constructor(private readonly addresses: readonly string[]) {}

  /** Yields the addresses to try, beginning with the one after `isolated`. */
  *plan(isolated: string, mayReturn: boolean): Generator<string> {
    const start = this.addresses.indexOf(isolated);
    const count = mayReturn ? Math.max(this.addresses.length, MIN_ATTEMPTS) : this.addresses.length;
    for (let step = 1; step < count; step++) {
      const address = this.addresses[(start + step) % this.addresses.length];
      if (this.claim(address, performance.now())) yield address;
    }
  }

  /** Returns the addresses to probe after an emit has succeeded at `cutOff`. */
  planProbes(cutOff: string): Iterable<string> {
    const now = performance.now();
    if (now - this.probedAt < MIN_PROBE_INTERVAL_MS) return [];
    this.probedAt = now;
    return this.plan(cutOff, false);
  }

  record(address: string, isSilent: boolean): void {
    if (isSilent) this.silentAt.set(address, performance.now());
    else this.silentAt.delete(address);
  }

  /** Returns whether to try an address. Only one call tries a silent one again. */
  private claim(address: string, now: number): boolean {
    const silentAt = this.silentAt.get(address);
    if (silentAt === undefined) return true;
    if (now - silentAt < SILENCE_TTL_MS) return false;
    this.silentAt.set(address, now);
    return true;
  }
}
