import type { Roster } from "./words";

/** Time in which the other servers normally link to a node that has started: twice their longest retry delay. */
const HOLD_MS = 1000;

/** Time for which a server that has not linked again counts as missing, as on the nodes. */
const MISSING_MS = 10_000;

/** Waits for the other servers after an outage. A node that has just started knows only those that were quicker. */
export class Rejoin {
  /** Whether messages for other servers should still be held back. */
  isHolding = false;
  /** The servers before the outage; `undefined` if this one has never had a link. */
  private known: string[] | undefined;
  private absent: string[] = [];
  private timers: NodeJS.Timeout[] = [];

  /** `onTimeout` is called when `apply` would give another result. */
  constructor(private readonly onTimeout: () => void) {}

  onOutage(): void {
    this.cancel();
    this.isHolding = true;
    this.absent = this.known ?? [];
  }

  onLinked(): void {
    if (!this.isHolding) return;
    this.after(HOLD_MS, () => (this.isHolding = false));
    this.after(MISSING_MS, () => (this.absent = []));
  }

  cancel(): void {
    this.timers.splice(0).forEach(clearTimeout);
    this.isHolding = false;
    this.absent = [];
  }

  /** Adds to a node's roster what only this server knows. */
  apply(roster: Roster): Roster {
    this.absent = this.absent.filter((id) => !roster.linked.includes(id));
    if (this.known && this.absent.length === 0 && roster.complete) this.isHolding = false;
    if (this.isHolding) return { ...roster, complete: false };
    this.known = roster.linked;
    return { ...roster, missing: [...new Set([...roster.missing, ...this.absent])] };
  }

  private after(ms: number, change: () => void): void {
    const timer = setTimeout(() => {
      change();
      this.onTimeout();
    }, ms);
    this.timers.push(timer.unref());
  }
}
