/** Keeps track of the connections that `fetch` pools for one address, and closes them. */

/** Limits the extra requests to a node that keeps responding with `Connection: close`. */
const MIN_PURGE_INTERVAL_MS = 1000;
const MAX_PURGE_REQUESTS = 256;
const PURGE_TIMEOUT_MS = 1000;

/** Opts out of the cache of Next.js. The standard option `cache` makes Cloudflare Workers throw. */
const uncached = (): object => ({ next: { revalidate: 0 } });

export class Pool {
  private activeCount = 0;
  /** The most requests at once since the last purge, which bounds the number of connections. */
  private peakCount = 0;
  private hasKeptConnection = false;
  private purgedAt = -Infinity;

  constructor(readonly address: string) {}

  /** Sends a request, and reads the whole response. */
  async fetch(path: string, init: RequestInit): Promise<{ response: Response; text: string }> {
    this.peakCount = Math.max(this.peakCount, ++this.activeCount);
    try {
      const response = await fetch(this.address + path, { ...init, ...uncached() });
      this.hasKeptConnection ||= !isClosing(response);
      return { response, text: await response.text() };
    } finally {
      this.activeCount--;
    }
  }

  /**
   * Closes the idle connections, which a balancer keeps at the same node. `fetch` has no call for that, so this occupies
   * all of them at once with requests that ask to close them.
   */
  async purge(timeoutMs: number): Promise<void> {
    const now = performance.now();
    if (!this.hasKeptConnection || now - this.purgedAt < MIN_PURGE_INTERVAL_MS) return;
    // Node.js frees a connection a moment after its response, so each sequence of calls alternates between two.
    const length = Math.min(2 * this.peakCount, MAX_PURGE_REQUESTS);
    this.peakCount = this.activeCount;
    this.hasKeptConnection = false;
    this.purgedAt = now;
    const controller = new AbortController();
    const timer = setTimeout(() => controller.abort(), Math.min(timeoutMs, PURGE_TIMEOUT_MS));
    const init: RequestInit = { headers: { connection: "close" }, redirect: "manual", signal: controller.signal };
    const closeOne = async (): Promise<string> => (await fetch(`${this.address}/health/live`, { ...init, ...uncached() })).text();
    await Promise.allSettled(Array.from({ length }, closeOne));
    clearTimeout(timer);
  }
}

export function isClosing(response: Response): boolean {
  return response.headers.get("connection")?.toLowerCase() === "close";
}
