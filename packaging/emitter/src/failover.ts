/** Decides where and when a failed request is retried. The Python package has the same rules in `failover.py`. */

const INITIAL_BACKOFF_MS = 50;
const MAX_BACKOFF_MS = 2000;
/** Longer than the 3 s for which a node waits for its disk or its peers. */
const INITIAL_ATTEMPT_TIMEOUT_MS = 5000;
/** How long a node may respond with temporary errors before the next one is tried. */
const MAX_UNAVAILABLE_MS = 2000;

/** A failed attempt that a retry may overcome. */
export interface Failure {
  kind: "connection_failed" | "no_response" | "draining" | "unavailable";
  isTimeout?: boolean;
  retryAfterMs?: number;
}

/** Returns the kind of failure for a node's error code, or `undefined` if the request itself is at fault. */
export function classifyCode(code: string): Failure["kind"] | undefined {
  if (code === "draining") return code;
  return ["unavailable", "internal", "rate_limited", "timeout"].includes(code) ? "unavailable" : undefined;
}

/** The nodes of one client. It stays with one, because only that one orders and deduplicates its live events. */
export class NodeList {
  current: string;

  constructor(readonly addresses: readonly string[]) {
    this.current = addresses[0];
  }

  /** Selects the next node, unless another request has already moved away from `failed`. */
  moveFrom(failed: string): void {
    if (failed === this.current) this.current = this.addresses[this.addresses.indexOf(failed) + 1] ?? this.addresses[0];
  }
}

/** The attempts to send one request. */
export class Attempts {
  /** Address for the next attempt. */
  address: string;
  private hasLostResponse = false;
  private unavailableSince: number | undefined;
  private moveCount = 0;
  private timeoutCount = 0;
  private backoffMs = INITIAL_BACKOFF_MS;

  constructor(private readonly nodes: NodeList) {
    this.address = nodes.current;
  }

  /** Timeout of the next attempt. It grows, so that a slow network or node can still succeed. */
  get timeoutMs(): number {
    return INITIAL_ATTEMPT_TIMEOUT_MS * 2 ** Math.min(Math.floor(this.timeoutCount / this.nodes.addresses.length), 4);
  }

  /** Records a failure, and returns the delay before the next attempt. */
  fail({ kind, isTimeout, retryAfterMs = 0 }: Failure, now: number): number {
    const nodeCount = this.nodes.addresses.length;
    if (isTimeout) this.timeoutCount++;
    if (kind === "no_response" && !this.hasLostResponse) {
      this.hasLostResponse = true;
    } else if (kind !== "unavailable" || now - (this.unavailableSince ??= now) >= MAX_UNAVAILABLE_MS) {
      this.move();
      if (this.moveCount % nodeCount !== 0) return 0;
    }
    const delayMs = this.backoffMs * (0.5 + Math.random() / 2);
    this.backoffMs = Math.min(this.backoffMs * 2, MAX_BACKOFF_MS);
    return Math.max(delayMs, nodeCount > 1 ? Math.min(retryAfterMs, MAX_UNAVAILABLE_MS) : retryAfterMs);
  }

  /** Leaves a node that is still failing. Otherwise requests with a short deadline would never reach another. */
  giveUp(): void {
    if (this.hasLostResponse || this.unavailableSince !== undefined) this.move();
  }

  private move(): void {
    this.nodes.moveFrom(this.address);
    this.address = this.nodes.current;
    this.hasLostResponse = false;
    this.unavailableSince = undefined;
    this.moveCount++;
  }
}
