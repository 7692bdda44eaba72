import { ADDRCONFIG, lookup } from "node:dns";
import { isIP } from "node:net";
import type { Link } from "./link";

/** Time between lookups of a name. A failure or a drain causes an earlier one. */
const LOOKUP_INTERVAL_MS = 2000;

/** Time between lookups of a name that has never resolved. */
const LOOKUP_RETRY_MS = 500;

export interface LinkGroupOwner {
  /** Returns a link to one IP address, which is not open yet. */
  createLink(address: string): Link;
  /** `links` has changed. */
  onChanged?(): void;
  /** No address works, or one has failed that worked before. */
  onFailed(error: Error): void;
}

/** The links for one URL: one for each address of its host. An address that leaves DNS stays until its link ends. */
export class LinkGroup {
  links: Link[] = [];
  /** The result of the last successful lookup. */
  private addresses = new Set<string>();
  private timer: NodeJS.Timeout | undefined;
  private isResolving = false;
  private isClosed = false;
  private isReleased = false;

  constructor(
    private readonly url: string,
    private readonly owner: LinkGroupOwner,
  ) {}

  open(): void {
    if (hasDnsName(this.url)) this.resolve();
    else this.setAddresses([hostOf(this.url)]);
  }

  /** Ends the group for good. Resolves when the nodes have read everything that was sent. */
  async close(): Promise<void> {
    this.isClosed = true;
    clearTimeout(this.timer);
    await Promise.all(this.links.map((link) => link.close()));
  }

  /** Lets the process exit although the group is open. */
  release(): void {
    this.isReleased = true;
    this.timer?.unref();
    for (const link of this.links) link.release();
  }

  /** Opens another link to the address of a draining one, behind which a load balancer may have other nodes. */
  replace(old: Link): Link {
    old.isReplaced = true;
    this.resolve();
    return this.add(old.address);
  }

  private get isWorking(): boolean {
    return this.links.some((link) => (link.node !== undefined && !link.isDraining) || link.isStandby);
  }

  private resolve(): void {
    if (this.isResolving || this.isClosed || !hasDnsName(this.url)) return;
    this.isResolving = true;
    clearTimeout(this.timer);
    // The resolver and hints of `net.connect`, so that the hosts file and search domains apply.
    lookup(hostOf(this.url), { all: true, hints: process.platform === "win32" ? 0 : ADDRCONFIG }, (error, found) => {
      this.isResolving = false;
      if (this.isClosed) return;
      if (!error) this.setAddresses(found.map(({ address }) => address));
      this.timer = setTimeout(() => this.resolve(), this.links.length > 0 ? LOOKUP_INTERVAL_MS : LOOKUP_RETRY_MS);
      if (this.isReleased) this.timer.unref();
      if (error && this.links.every((link) => link.lastError)) this.owner.onFailed(error);
    });
  }

  private setAddresses(addresses: string[]): void {
    this.addresses = new Set(addresses);
    for (const address of this.addresses) {
      if (!this.links.some((link) => link.address === address && !link.isReplaced)) this.add(address);
    }
    // A first attempt may finish: some names return other addresses each time.
    for (const link of this.links) if (!link.node && (link.lastError ?? link.isStandby)) this.removeIfObsolete(link);
  }

  private add(address: string): Link {
    const link = this.owner.createLink(address);
    if (this.isReleased) link.release();
    link.on("down", () => this.removeIfObsolete(link));
    link.on("failed", (error) => this.onLinkFailed(link, error));
    this.links = [...this.links, link];
    this.owner.onChanged?.();
    link.open();
    return link;
  }

  private removeIfObsolete(link: Link): void {
    if (this.addresses.has(link.address) && !link.isReplaced) return;
    void link.close();
    this.links = this.links.filter((other) => other !== link);
    this.owner.onChanged?.();
  }

  private onLinkFailed(link: Link, error: Error): void {
    if (!link.hasLinked && this.isWorking) return link.delayRetry();
    this.resolve();
    if (link.hasLinked) return this.owner.onFailed(error);
    const errors = this.links.filter(({ isReplaced }) => !isReplaced).map(({ lastError }) => lastError);
    // A node's own response, such as to a wrong key, says more than an address that cannot be reached.
    if (!errors.includes(undefined)) this.owner.onFailed(errors.find((it) => it && !("syscall" in it)) ?? error);
  }
}

/** Whether a URL's host is a name, and so may stand for several nodes. */
export function hasDnsName(url: string): boolean {
  return isIP(hostOf(url)) === 0;
}

function hostOf(url: string): string {
  return new URL(url).hostname.replace(/^\[|\]$/g, "");
}
