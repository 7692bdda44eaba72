import type { Link } from "./link";
import type { Links } from "./links";
import { ALL_EVENTS, NODE_EVENTS } from "./room-names";

/** Maximum time for which new sockets wait until the subscription holds. */
const CONFIRMATION_TIMEOUT_MS = 3000;

/**
 * The subscription to one namespace. It covers all rooms, because an emit elsewhere could overtake the subscription to
 * a single one.
 */
export class Subscriptions {
  private isActive = false;
  /** Present until the subscription holds on all nodes. */
  private confirmation: { done: Promise<void>; resolve(): void } | undefined;

  constructor(
    private readonly links: Links,
    private readonly nsp: string,
  ) {}

  /** Subscribes. Returns a promise unless the subscription holds already, or there is no node to wait for. */
  activate(): Promise<void> | undefined {
    if (!this.isActive) {
      this.isActive = true;
      this.links.updateSubscription({ subscribe: this.fields });
      this.confirm();
    }
    return this.confirmation?.done;
  }

  close(): void {
    if (this.isActive) this.links.updateSubscription({ unsubscribe: this.fields });
    this.isActive = false;
  }

  /** Repeats the subscription on a new link. With `holdsSockets`, the node first sends the actions that they may have missed. */
  resend(link: Link, holdsSockets: boolean): void {
    if (!this.isActive) return;
    link.say({ subscribe: { ...this.fields, ...(holdsSockets && { unlinked: this.links.unlinkedMs }) } });
  }

  /** Has new sockets wait for the primary link's confirmation, or for the first link. */
  confirm(): void {
    const { primary, isStarting } = this.links;
    if (!this.isActive || (!primary && !isStarting)) return this.confirmation?.resolve();
    if (!this.confirmation) {
      const { promise, resolve } = Promise.withResolvers<void>();
      const done = promise.then(() => {
        clearTimeout(timer);
        this.confirmation = undefined;
      });
      const timer = setTimeout(resolve, CONFIRMATION_TIMEOUT_MS).unref();
      this.confirmation = { done, resolve };
    }
    void primary?.barrier().then(this.confirmation.resolve);
  }

  private get fields(): { nsp: string; rooms: string[] } {
    const { application, deliversEvents } = this.links;
    return { nsp: this.nsp, rooms: deliversEvents && application !== "" ? [ALL_EVENTS, NODE_EVENTS] : [ALL_EVENTS] };
  }
}
