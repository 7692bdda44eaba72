import { setImmediate, setTimeout as sleep } from "node:timers/promises";
import type { Link } from "./link";
import type { FromNode, SequenceNumber } from "./words";

/** Time for which a new link to a draining node's address is retried. */
const REPLACEMENT_RETRY_MS = 1000;

/** Time after which an attempt is no longer awaited. The node waits 6 s, and a busy process needs some of them. */
const REPLACEMENT_TIMEOUT_MS = 5000;

/** Time in which a node must respond once another has declared it dead. */
const PROBE_TIMEOUT_MS = 1000;

/** Maximum number of node runs whose sequence numbers are remembered. */
const MAX_ORIGINS = 1024;

export interface PrimaryLinkOwner {
  /** Returns a link that is up and not draining. */
  findUsable(): Link | undefined;
  /** Opens another link to the same address, behind which a load balancer may have other nodes. */
  replace(link: Link): Link | undefined;
  /** Sends all subscriptions on a link. */
  subscribe(link: Link): void;
  /** The primary link has changed. Unless `isSeamless`, messages may have been lost. */
  onChanged(isSeamless: boolean): void;
  /** Further messages go to this link. */
  onSenderChanged(link: Link): void;
  /** Messages on this link may have been lost. */
  onInterrupted(link: Link): void;
  onMessage(link: Link, message: FromNode): void;
}

/** The link that is about to become primary, and what has arrived on it so far. */
interface Successor {
  link: Link;
  buffered: FromNode[];
}

/**
 * Chooses the link that carries subscriptions and messages between servers. When its node drains, moves to another link
 * without losing, repeating or reordering a message.
 */
export class PrimaryLink {
  receiver: Link | undefined;
  /** Differs from `receiver` only during a drain. */
  sender: Link | undefined;
  private successor: Successor | undefined;
  private endReplacementWait: (() => void) | undefined;
  private readonly lastNumbers = new Map<number, number>();

  constructor(private readonly owner: PrimaryLinkOwner) {}

  /** The links that need each change of a subscription. */
  get subscribedLinks(): Link[] {
    return [this.receiver, this.successor?.link].filter((link) => link !== undefined);
  }

  onOpening(link: Link): void {
    if (this.sender) this.endReplacementWait?.();
    else this.switchTo(link, false);
  }

  onDown(link: Link): void {
    if (link === this.receiver) {
      this.switchTo(this.successor?.link ?? this.owner.findUsable(), false);
    } else if (link === this.successor?.link) {
      const wasSender = link === this.sender;
      this.successor = undefined;
      this.setSender(this.receiver);
      if (wasSender) this.owner.onInterrupted(link);
    }
  }

  onDrain(link: Link, hasPeers: boolean): void {
    if (link === this.receiver) void this.moveFrom(link, hasPeers);
    else if (link !== this.successor?.link) link.say({ drained: {} });
  }

  /** Moves to a link whose node has lost sight of the primary's, unless that one still responds. */
  async failOverIfHung(standby: Link): Promise<void> {
    const { receiver } = this;
    let hasResponded = false;
    void receiver?.sync().then(() => (hasResponded = true));
    await sleep(PROBE_TIMEOUT_MS, undefined, { ref: false });
    // If this process was blocked, the response is waiting to be read.
    await setImmediate();
    if (!hasResponded && this.receiver === receiver && standby.node) this.switchTo(this.successor?.link ?? standby, false);
  }

  /** Passes on an `event`, `action` or `relay`, unless another link brings it too. */
  receive(link: Link, message: FromNode): void {
    const seq = (message.event ?? message.relay)?.seq;
    const q = (message.event ?? message.action)?.q;
    if (link === this.receiver && (!seq || this.advance(seq))) this.owner.onMessage(link, message);
    // An action has no sequence number, but can be applied twice.
    else if ((seq ?? message.action) && link === this.successor?.link) this.successor.buffered.push(message);
    else if (typeof q === "number") link.say({ recipients: { q, sids: [] } });
  }

  close(): void {
    this.receiver = undefined;
    this.switchTo(undefined, false);
  }

  private async moveFrom(old: Link, hasPeers: boolean): Promise<void> {
    if (hasPeers && !this.owner.findUsable()) await this.waitForReplacement(old);
    while (this.receiver === old && old.isDraining) {
      const link = this.owner.findUsable();
      if (!link) {
        // The node gets nothing more that it might not read.
        this.sender = undefined;
        break;
      }
      const successor = (this.successor = { link, buffered: [] });
      this.owner.subscribe(link);
      await link.barrier();
      if (this.successor !== successor) continue;
      // From here on, everything arrives on both links. The old one must catch up, in both directions.
      link.setPaused(true);
      this.setSender(link);
      await old.barrier();
      if (this.successor === successor) this.switchTo(link, true);
    }
    if (old.isDraining) old.say({ drained: {} });
  }

  private waitForReplacement(old: Link): Promise<void> {
    const retryUntil = performance.now() + REPLACEMENT_RETRY_MS;
    return new Promise((resolve) => {
      this.owner.replace(old)?.on("failed", () => performance.now() >= retryUntil && resolve());
      this.endReplacementWait = resolve;
      setTimeout(resolve, REPLACEMENT_TIMEOUT_MS).unref();
    });
  }

  private switchTo(link: Link | undefined, isSeamless: boolean): void {
    const { successor, receiver: old } = this;
    this.successor = undefined;
    this.receiver = link;
    this.setSender(link);
    if (successor) link?.setPaused(false);
    if (link && !successor) this.owner.subscribe(link);
    this.owner.onChanged(isSeamless);
    if (old && !isSeamless) this.owner.onInterrupted(old);
    if (!link) return;
    for (const message of successor?.buffered ?? []) this.receive(link, message);
    if (link.isDraining) void this.moveFrom(link, true);
  }

  private setSender(link: Link | undefined): void {
    this.sender = link;
    if (link) this.owner.onSenderChanged(link);
  }

  /** Returns whether a sequence number is new. */
  private advance([origin, number]: SequenceNumber): boolean {
    if (number <= (this.lastNumbers.get(origin) ?? 0)) return false;
    if (this.lastNumbers.size > MAX_ORIGINS) this.lastNumbers.clear();
    this.lastNumbers.set(origin, number);
    return true;
  }
}
