import type { Links } from "./links";

/** Maximum number of rooms in one message. */
const MAX_ROOMS_PER_MESSAGE = 1000;

/** The rooms of one namespace whose events this server wants from the nodes, with a reference count for each. */
export class Subscriptions {
  private readonly counts = new Map<string, number>();

  /** `onSubscribed` is called after each new subscription. */
  constructor(
    private readonly links: Links,
    private readonly nsp: string,
    private readonly onSubscribed: () => void,
  ) {}

  retain(key: string): void {
    const count = this.counts.get(key) ?? 0;
    this.counts.set(key, count + 1);
    if (count > 0) return;
    this.links.sendToPrimary({ subscribe: { nsp: this.nsp, rooms: [key] } });
    this.onSubscribed();
  }

  release(key: string): void {
    const count = this.counts.get(key) ?? 0;
    if (count > 1) return void this.counts.set(key, count - 1);
    this.counts.delete(key);
    this.links.sendToPrimary({ unsubscribe: { nsp: this.nsp, rooms: [key] } });
  }

  /** Repeats all subscriptions for a new primary link. */
  resend(): void {
    const keys = [...this.counts.keys()];
    for (let start = 0; start < keys.length; start += MAX_ROOMS_PER_MESSAGE) {
      this.links.sendToPrimary({ subscribe: { nsp: this.nsp, rooms: keys.slice(start, start + MAX_ROOMS_PER_MESSAGE) } });
    }
  }
}
