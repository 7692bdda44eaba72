import { randomBytes } from "node:crypto";
import { EventEmitter } from "node:events";
import { hostname } from "node:os";
import { type AckListener, AckRequests } from "./ack-requests";
import { claim, give, rise, sit } from "./applications";
import { type Identity, Link } from "./link";
import { hasDnsName, LinkGroup } from "./link-group";
import { LinkOrder } from "./link-order";
import type { NodeOptions } from "./node-options";
import { OfflineQueue } from "./offline-queue";
import type { TidingsOptions } from "./options";
import { PrimaryLink } from "./primary-link";
import { Rejoin } from "./rejoin";
import { UnconfirmedEmits } from "./unconfirmed-emits";
import { ADAPTER_PATH, type ClusterMessage, type Emit, type FromNode, type Part, type Reach, type Roster, type ToNode } from "./words";

/** Time after a node's graceful stop in which its absence is no error, as long as there is another link. */
const RESTART_GRACE_MS = 60_000;

interface Events {
  up: [Link];
  down: [Link];
  word: [Link, FromNode];
  failed: [Error];
  /** Messages have been dropped, or may have been. */
  dropped: [Error];
  /** A link needs all subscriptions. */
  subscribe: [Link];
  /** The primary link has changed or the last link is gone, and messages may have been missed. */
  primary: [Link | undefined];
  roster: [Roster];
}

/**
 * The links to all nodes. An emit is said to each, for that node's clients, so that it keeps its place among
 * what is said to single ones. The first also passes it on to nodes without a link.
 */
export class Links extends EventEmitter<Events> {
  /** Tells this server from all others. */
  readonly id = randomBytes(9).toString("base64url");
  isClosed = false;
  /** Whether there has been no link yet, and some first attempt is still running. */
  isStarting = true;
  private groups: LinkGroup[] = [];
  /** The links of all groups. */
  private all: Link[] = [];
  private readonly order = new LinkOrder();
  private readonly failedAtStart = new Set<string>();
  /** When a node at each URL last announced a graceful stop. */
  private readonly drainTimes = new Map<string, number>();
  readonly ackRequests = new AckRequests();
  readonly unconfirmed = new UnconfirmedEmits(this.id, (error) => this.emit("dropped", error));
  private readonly queue = new OfflineQueue((problem) => this.reportLoss(problem));
  private readonly rejoin = new Rejoin(() => this.applyRoster());
  private readonly primaryLink = new PrimaryLink({
    findUsable: () => this.linked.find((link) => !link.isDraining),
    replace: (link) => this.groups.find(({ links }) => links.includes(link))?.replace(link),
    subscribe: (link) => this.emit("subscribe", link),
    onChanged: (isSeamless) => this.onPrimaryChanged(isSeamless),
    onSenderChanged: (link) => this.unconfirmed.resendOn(link),
    onInterrupted: ({ url }) => this.reportLoss(`the link to ${new URL(url).origin} has failed or ended; messages between servers may be lost`),
    onMessage: (link, message) => this.emit("word", link, message),
  });
  /** Resolves when the messages of a closed server have been sent. */
  private closing: Promise<unknown> = Promise.resolve();
  /** Whether queued messages have been sent since the last roster. */
  private hasSentQueue = false;
  /** `Date.now()` when the last link ended. That clock also runs while the machine sleeps. */
  private unlinkedAt: number | undefined = Date.now();
  private isReleased = false;
  private readonly identity: Identity;
  private isNamed = false;
  private isWithheld = false;

  /** `given` names the application, if somebody has. */
  constructor(
    private readonly urls: string[],
    key: string,
    role: Omit<Part, "application" | "takes" | "roster">,
    private readonly given?: string,
    private readonly ca?: TidingsOptions["ca"],
  ) {
    super();
    const name = `${process.title} on ${hostname()}, process ${process.pid}`;
    const part = { application: "", takes: false, roster: true, ...role };
    const seat = { nodes: urls.join(" "), isApart: false, linked: new Set<string>() };
    this.identity = { id: this.id, name, key, ...part, ...seat, judges: false, options: {} };
    this.claim();
  }

  open(): void {
    this.isClosed = false;
    this.claim();
    this.all = [];
    this.groups = this.urls.map((url) => this.createGroup(url));
    for (const group of this.groups) group.open();
  }

  /** Resolves when the nodes have read everything that was sent. */
  async close(): Promise<void> {
    const { nodes, application } = this.identity;
    if (this.isNamed && this.given === undefined) give(nodes, application);
    rise(nodes, this.identity);
    this.isNamed = false;
    this.rejoin.cancel();
    this.sendQueued();
    this.isClosed = true;
    this.closing = Promise.all([this.closing, ...this.groups.map((group) => group.close())]);
    this.ackRequests.clear();
    this.unconfirmed.close();
    this.primaryLink.close();
    await this.sendAfterClose();
  }

  /** Has nodes that are linked from here on answer at this path, where clients of the application's port go. */
  serve(path: string | undefined): void {
    if (path) this.identity.path = path;
  }

  /** The server has a port to itself. */
  part(): void {
    this.identity.isApart = true;
  }

  /** Takes clients from here on. */
  take(): void {
    if (this.identity.takes || this.isWithheld) return;
    this.identity.takes = true;
    for (const link of this.linked) link.say({ take: {} });
  }

  /** Takes no clients from nodes, whatever `take` says before or afterwards. */
  withhold(): void {
    this.isWithheld = true;
    if (!this.identity.takes) return;
    this.identity.takes = false;
    // The protocol has no message that revokes `take`.
    for (const link of this.linked) link.reconnect();
  }

  /** Sets the options for clients that connect from now on, and the busy timeout for links that are made from now on. */
  configure(options: NodeOptions, timeout: number): void {
    Object.assign(this.identity, { options, timeout });
    for (const link of this.linked) {
      link.say({ configure: { options } });
      // Ahead of any client that is forwarded in this turn.
      link.flush();
    }
  }

  /** Asks to decide from here on which clients may connect. */
  judge(): void {
    if (this.identity.judges) return;
    this.identity.judges = true;
    for (const link of this.linked) link.say({ judge: {} });
  }

  /** What the server belongs to. */
  get application(): string {
    return this.identity.application;
  }

  /** Whether this server forwards live events to the clients that nodes hold for it. */
  get deliversEvents(): boolean {
    return this.identity.delivers;
  }

  /** How long a server of this application may be too busy to respond, in milliseconds. */
  get busyTimeout(): number {
    return this.identity.timeout;
  }

  get isAdapter(): boolean {
    return this.identity.path === ADAPTER_PATH;
  }

  /** The link for subscriptions and for messages between servers. */
  get primary(): Link | undefined {
    return this.primaryLink.receiver;
  }

  /** The time for which there has been no primary link. */
  get unlinkedMs(): number {
    return this.unlinkedAt === undefined ? 0 : Math.max(Date.now() - this.unlinkedAt, 1);
  }

  /** Whether a message to other servers would be queued. */
  get isQueueing(): boolean {
    return !this.primaryLink.sender || this.rejoin.isHolding;
  }

  /** The link that both takes the next message and brings rosters, if there is one. */
  get rosterLink(): Link | undefined {
    const { primary } = this;
    return primary === this.primaryLink.sender && !this.isQueueing ? primary : undefined;
  }

  /** Sends `subscribe` or `unsubscribe`. Without a link, the event `subscribe` makes up for it later. */
  updateSubscription(message: ToNode): void {
    for (const link of this.primaryLink.subscribedLinks) link.say(message);
  }

  reportLoss(problem: string): void {
    this.emit("dropped", new Error(problem));
  }

  /** Like `flush`, but also writes what the links hold back. */
  flushBeforeExit(): void {
    for (const link of this.all) link.flushAll();
  }

  /** Writes what is waiting for the end of this turn. */
  flush(): void {
    for (const link of this.all) link.flush();
  }

  /** Resolves once the nodes have applied everything that was sent before. */
  async sync(): Promise<void> {
    await Promise.all(this.linked.map((link) => link.sync()));
  }

  /** From here on the process may end though there are links. */
  release(): void {
    this.isReleased = true;
    for (const group of this.groups) group.release();
  }

  /** The links to nodes that are there. */
  get linked(): Link[] {
    return this.all.filter((link) => link.node !== undefined);
  }

  /** Sends a message to all nodes, or queues it until there is a link. */
  send(message: ClusterMessage): void {
    const { sender } = this.primaryLink;
    // The clients that nodes hold wait for other servers only to keep the order.
    if (!sender || (this.rejoin.isHolding && (this.isAdapter || "relay" in message || !this.queue.isEmpty))) {
      if (this.isClosed && this.queue.isEmpty) void this.sendAfterClose();
      return this.queue.push(message);
    }
    const others = this.all.length > 1 ? this.linksForCopies(sender, message) : [];
    const tracked = this.unconfirmed.track(sender, message);
    if (others.length === 0) return sender.say(tracked);
    sender.say(withReach(tracked, { near: false, skip: others.map((link) => link.node?.node ?? "") }));
    for (const link of others) {
      if ("ask" in message) this.ackRequests.addCopy(message.ask.q);
      link.say(withReach(message, { near: true, skip: [] }));
    }
  }

  /** Sends an event to rooms, and collects the acknowledgements. */
  ask(emit: Emit, timeout: number | undefined, listener: AckListener): void {
    const q = this.ackRequests.add(listener, timeout);
    // The node reads only whole, non-negative numbers.
    timeout = timeout === undefined ? undefined : Math.min(Math.max(Math.ceil(timeout) || 0, 0), 2 ** 31 - 1);
    this.send({ ask: { q, timeout, emit } });
  }

  private claim(): void {
    if (this.isNamed) return;
    this.isNamed = true;
    const { nodes, path } = this.identity;
    this.identity.application = this.given ?? claim(nodes, path);
    sit(nodes, this.identity);
  }

  private linksForCopies(sender: Link, message: ClusterMessage): Link[] {
    if ("relay" in message || this.isAdapter) return [];
    return this.linked.filter((link) => link !== sender && !link.isDraining);
  }

  private createGroup(url: string): LinkGroup {
    const group = new LinkGroup(url, {
      createLink: (address) => this.createLink(url, address),
      onChanged: () => (this.all = this.groups.flatMap(({ links }) => links)),
      onFailed: (error) => this.onFailed(url, error),
    });
    if (this.isReleased) group.release();
    return group;
  }

  private createLink(url: string, address: string): Link {
    const order = this.urls.length > 1 || hasDnsName(url) ? this.order : undefined;
    const link = new Link(url, address, { identity: this.identity, ca: this.ca, order, findLinkTo: this.findLinkTo.bind(this) });
    link.on("opening", () => this.primaryLink.onOpening(link));
    link.on("up", () => this.emit("up", link));
    link.on("down", () => this.down(link));
    return link.on("word", (word) => this.heard(link, word));
  }

  private findLinkTo(instance: string | undefined): Link | undefined {
    return this.linked.find((link) => !link.isDraining && link.instance === instance);
  }

  private standbysFor(link: Link): Link[] {
    return this.all.filter(({ standbyFor }) => standbyFor === link);
  }

  private onFailed(url: string, error: Error): void {
    this.failedAtStart.add(url);
    if (this.isStarting && this.urls.every((it) => this.failedAtStart.has(it))) {
      this.isStarting = false;
      this.rejoin.onOutage();
    }
    const isRestarting = performance.now() - (this.drainTimes.get(url) ?? -Infinity) < RESTART_GRACE_MS;
    if (!isRestarting || !this.primary) this.emit("failed", error);
  }

  private down(link: Link): void {
    for (const standby of this.standbysFor(link)) standby.endStandby();
    this.unconfirmed.onDown(link);
    this.primaryLink.onDown(link);
    if (this.primaryLink.sender) this.unconfirmed.resendOn(this.primaryLink.sender);
    this.emit("down", link);
  }

  private onPrimaryChanged(isSeamless: boolean): void {
    this.isStarting = false;
    this.unlinkedAt = this.primary ? undefined : (this.unlinkedAt ?? Date.now());
    if (this.isClosed) this.rejoin.cancel();
    else if (this.primary) this.rejoin.onLinked();
    else this.rejoin.onOutage();
    if (!isSeamless) this.emit("primary", this.primary);
    this.applyRoster();
  }

  private applyRoster(): void {
    const roster = this.primary?.roster;
    const others = (ids: string[]): string[] => ids.filter((id) => id !== this.id);
    const result = roster && this.rejoin.apply({ ...roster, linked: others(roster.linked), missing: others(roster.missing) });
    this.sendQueued();
    if (!result) return;
    if (this.hasSentQueue && !result.complete) this.reportLoss("the nodes have not all met yet, so queued messages may miss other servers");
    this.hasSentQueue = false;
    this.emit("roster", result);
  }

  private sendQueued(): void {
    if (this.isQueueing || this.queue.isEmpty) return;
    this.hasSentQueue = true;
    for (const message of this.queue.take()) this.send(message);
  }

  /** Sends on a link of its own what a short job or a late `disconnect` handler has emitted. */
  private sendAfterClose(): Promise<unknown> {
    const identity = { ...this.identity, takes: false, judges: false, roster: false, linked: new Set<string>() };
    return (this.closing = this.closing.then(async () => {
      if (this.isClosed && !this.queue.isEmpty) await this.queue.sendOnce(this.urls, { identity, ca: this.ca });
    }));
  }

  private heard(link: Link, word: FromNode): void {
    if (word.drain) {
      const standbys = this.standbysFor(link);
      for (const { url } of [link, ...standbys]) this.drainTimes.set(url, performance.now());
      for (const standby of standbys) standby.endStandby();
    }
    if (word.event ?? word.relay ?? word.action) this.primaryLink.receive(link, word);
    else if (word.count ?? word.ack) this.ackRequests.receive(word);
    else if (word.stored) this.unconfirmed.onStored(link, word.stored.id, word.stored.error);
    else if (word.drain) this.primaryLink.onDrain(link, word.drain.peers);
    else if (!word.servers) this.emit("word", link, word);
    else if (link === this.primary) this.applyRoster();
    else if (word.servers.missing.includes(this.id)) void this.primaryLink.failOverIfHung(link);
  }
}

function withReach(message: ClusterMessage, reach: Reach): ClusterMessage {
  if ("emit" in message) return { emit: { ...message.emit, ...reach } };
  if ("ask" in message) return { ask: { ...message.ask, emit: { ...message.ask.emit, ...reach } } };
  return "action" in message ? { action: { ...message.action, ...reach } } : message;
}
