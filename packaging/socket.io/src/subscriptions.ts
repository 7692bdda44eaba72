import type { Link } from "./link";
import type { Links } from "./links";
import { ALL_EVENTS, NODE_EVENTS } from "./room-names";

/** Maximum number of rooms in one message. */
const MAX_ROOMS_PER_MESSAGE = 1000;

/** Maximum time for which new sockets wait until the subscription holds. */
const CONFIRMATION_TIMEOUT_MS = 3000;

/**
 * The subscription to one namespace. It covers all rooms, because an emit elsewhere could overtake the subscription to
 * a single one. Only nodes older than protocol 4 need the rooms, which have a reference count each.
 */
export class Subscriptions {
  private readonly counts = new Map<string, number>();
  private isActive = false;
  private isPerRoom: boolean;
  /** Present until the subscription holds on all nodes. */
  private confirmation: { done: Promise<void>; resolve(): void } | undefined;

  constructor(
    private readonly links: Links,
    private readonly nsp: string,
  ) {
    this.isPerRoom = links.hasLegacyNode;
  }

  /** Subscribes. Returns a promise unless the subscription holds already, or there is no node to wait for. */
  activate(): Promise<void> | undefined {
    if (!this.isActive) {
      this.isActive = true;
      this.update("subscribe", this.keys);
      this.confirm();
    }
    return this.confirmation?.done;
  }

  close(): void {
    this.update("unsubscribe", this.keys);
    this.isActive = false;
  }

  retain(key: string): void {
    void this.activate();
    const count = this.counts.get(key) ?? 0;
    this.counts.set(key, count + 1);
    if (count === 0 && this.isPerRoom) this.update("subscribe", [key]);
  }

  release(key: string): void {
    const count = this.counts.get(key) ?? 0;
    if (count > 1) return void this.counts.set(key, count - 1);
    this.counts.delete(key);
    if (this.isPerRoom && this.isActive) this.update("unsubscribe", [key]);
  }

  /** Repeats the subscription on a new link. With `holdsSockets`, the node first sends the actions that they may have missed. */
  resend(link: Link, holdsSockets: boolean): void {
    this.isPerRoom = this.links.hasLegacyNode;
    if (!link.hasSubscriptions) return;
    const catchUp = holdsSockets && !this.isPerRoom && { unlinked: this.links.unlinkedMs };
    for (const rooms of batches(this.keys)) link.say({ subscribe: { nsp: this.nsp, rooms, ...catchUp } });
  }

  /** Changes the kind of subscription if the nodes need another, and returns whether it did. */
  adaptToNodes(): boolean {
    if (this.isPerRoom === this.links.hasLegacyNode) return false;
    this.update("unsubscribe", this.keys);
    this.isPerRoom = !this.isPerRoom;
    this.update("subscribe", this.keys);
    return true;
  }

  /** Has new sockets wait for the primary link's confirmation, or for the first link. */
  confirm(): void {
    const { primary, isStarting } = this.links;
    if (!this.isActive || (!primary && !isStarting)) return this.confirmation?.resolve();
    if (!this.confirmation) {
      let resolve!: () => void;
      const done = new Promise<void>((it) => (resolve = it)).then(() => {
        clearTimeout(timer);
        this.confirmation = undefined;
      });
      const timer = setTimeout(resolve, CONFIRMATION_TIMEOUT_MS).unref();
      this.confirmation = { done, resolve };
    }
    void primary?.barrier().then(this.confirmation.resolve);
  }

  private get keys(): string[] {
    if (!this.isActive) return [];
    if (this.isPerRoom) return [...this.counts.keys()];
    const { application, deliversEvents } = this.links;
    return deliversEvents && application !== "" ? [ALL_EVENTS, NODE_EVENTS] : [ALL_EVENTS];
  }

  private update(kind: "subscribe" | "unsubscribe", keys: string[]): void {
    for (const rooms of batches(keys)) {
      const fields = { nsp: this.nsp, rooms };
      this.links.updateSubscription(kind === "subscribe" ? { subscribe: fields } : { unsubscribe: fields });
    }
  }
}

function* batches(keys: string[]): Generator<string[]> {
  for (let start = 0; start < keys.length; start += MAX_ROOMS_PER_MESSAGE) yield keys.slice(start, start + MAX_ROOMS_PER_MESSAGE);
}
