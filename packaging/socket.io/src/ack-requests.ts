import type { FromNode, Packet } from "./words";

/** Timeout of a request that has none, as on the nodes. */
const DEFAULT_TIMEOUT_MS = 60_000;

/** Maximum time for which a closing server waits for acknowledgements. */
const CLOSE_TIMEOUT_MS = 1000;

export interface AckListener {
  /** Called once, when every node has reported its recipients. */
  onCount(recipients: number): void;
  onAck(packet: Packet): void;
}

interface AckRequest extends AckListener {
  awaitedCounts: number;
  recipients: number;
  acks: number;
  timer: NodeJS.Timeout;
}

/** The broadcasts whose acknowledgements nodes are collecting. */
export class AckRequests {
  private readonly requests = new Map<number, AckRequest>();
  private lastId = 0;
  private readonly onIdle = new Set<() => void>();

  /** Returns the id of a new request, which awaits the count of one node. */
  add(listener: AckListener, timeout = DEFAULT_TIMEOUT_MS): number {
    const id = (this.lastId += 1);
    const timer = setTimeout(() => this.remove(id), timeout).unref();
    this.requests.set(id, { ...listener, awaitedCounts: 1, recipients: 0, acks: 0, timer });
    return id;
  }

  /** Notes that a copy of a request has been sent to another node. */
  addCopy(id: number): void {
    const request = this.requests.get(id);
    if (request) request.awaitedCounts += 1;
  }

  receive({ count, ack }: FromNode): void {
    const id = (count ?? ack)?.q ?? 0;
    const request = this.requests.get(id);
    if (!request) return;
    if (count) {
      request.recipients += count.n;
      request.awaitedCounts -= 1;
      if (request.awaitedCounts === 0) request.onCount(request.recipients);
    } else if (ack) {
      request.acks += 1;
      request.onAck(ack.p);
    }
    if (request.awaitedCounts === 0 && request.acks >= request.recipients) this.remove(id);
  }

  /** Resolves when no request is pending, or after `CLOSE_TIMEOUT_MS`. */
  async finish(): Promise<void> {
    if (this.requests.size === 0) return;
    await new Promise<void>((resolve) => {
      const end = (): void => {
        clearTimeout(timer);
        this.onIdle.delete(end);
        resolve();
      };
      const timer = setTimeout(end, CLOSE_TIMEOUT_MS);
      this.onIdle.add(end);
    });
  }

  clear(): void {
    for (const id of this.requests.keys()) this.remove(id);
  }

  private remove(id: number): void {
    clearTimeout(this.requests.get(id)?.timer);
    this.requests.delete(id);
    if (this.requests.size === 0) for (const end of this.onIdle) end();
  }
}
