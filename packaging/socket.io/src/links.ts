import { randomBytes } from "node:crypto";
import { EventEmitter } from "node:events";
import { hostname } from "node:os";
import { claim, give, rise, sit } from "./applications";
import { type Identity, Link } from "./link";
import type { NodeOptions } from "./node-options";
import type { TidingsOptions } from "./options";
import type { Emit, FromNode, Packet, Part, Reach, ToNode } from "./words";

/** Words for all that are said before a node is there. */
const EARLY = 1000;

/** How long acknowledgements are waited for if nobody says, in milliseconds. */
const ANSWERS = 60_000;

interface Question {
  counts: number;
  clients: number;
  counted(clients: number): void;
  answered(packet: Packet): void;
  timer: NodeJS.Timeout;
}

interface Events {
  up: [Link];
  down: [Link];
  word: [Link, FromNode];
  failed: [Error];
  /** The primary link has changed, or the last link is gone. */
  primary: [Link | undefined];
}

/**
 * The links to all nodes. An emit is said to each, for that node's clients, so that it keeps its place among
 * what is said to single ones. The first also passes it on to nodes without a link.
 */
export class Links extends EventEmitter<Events> {
  /** Tells this server from all others. */
  readonly id = randomBytes(9).toString("base64url");
  /** The link for subscriptions and for messages between servers. It changes only when it is lost. */
  primary: Link | undefined;
  private readonly all: Link[];
  private readonly questions = new Map<number, Question>();
  private question = 0;
  private early: ToNode[] = [];
  private readonly identity: Identity;
  private isNamed = false;
  private isWithheld = false;

  /** `given` names the application, if somebody has. */
  constructor(
    urls: string[],
    key: string,
    role: Omit<Part, "application" | "takes">,
    private readonly given?: string,
    ca?: TidingsOptions["ca"],
  ) {
    super();
    const name = `${process.title} on ${hostname()}, process ${process.pid}`;
    const part = { application: "", takes: false, ...role };
    const seat = { nodes: urls.join(" "), isApart: false, linked: new Set<string>() };
    this.identity = { id: this.id, name, key, ...part, ...seat, judges: false, options: {} };
    this.claim();
    this.all = urls.map((url) => new Link(url, this.identity, ca));
    for (const link of this.all) {
      link.on("up", () => this.up(link));
      link.on("down", () => this.down(link));
      link.on("failed", (error) => this.emit("failed", error));
      link.on("word", (word) => this.heard(link, word));
    }
  }

  open(): void {
    this.claim();
    for (const link of this.all) link.open();
  }

  /** Resolves when the nodes have read everything that was sent. */
  async close(): Promise<void> {
    const { nodes, application } = this.identity;
    if (this.isNamed && this.given === undefined) give(nodes, application);
    rise(nodes, this.identity);
    this.isNamed = false;
    const closed = this.all.map((link) => link.close());
    for (const question of this.questions.values()) clearTimeout(question.timer);
    this.questions.clear();
    this.early = [];
    this.setPrimary(undefined);
    await Promise.all(closed);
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
    for (const link of this.linked) if (link.protocol >= 2) link.say({ take: {} });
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
      if (link.protocol < 3) continue;
      link.say({ configure: { options } });
      // Ahead of any client that is forwarded in this turn.
      link.flush();
    }
  }

  /** Asks to decide from here on which clients may connect. */
  judge(): void {
    if (this.identity.judges) return;
    this.identity.judges = true;
    for (const link of this.linked) if (link.protocol >= 2) link.say({ judge: {} });
  }

  /** What the server belongs to. Nodes of protocol 1 do not tell applications apart. */
  get application(): string {
    return this.protocol === 1 ? "" : this.identity.application;
  }

  /** Whether this server forwards live events to the clients that nodes hold for it. */
  get deliversEvents(): boolean {
    return this.identity.delivers;
  }

  /** How long a server of this application may be too busy to respond, in milliseconds. */
  get busyTimeout(): number {
    return this.identity.timeout;
  }

  /** Whether the primary link's node supports subscriptions to rooms. */
  get hasSubscriptions(): boolean {
    return this.primary?.hasSubscriptions ?? false;
  }

  /** Sends a message of protocol 3 on the primary link, or drops it if there is none that supports it. */
  sendToPrimary(message: ToNode): void {
    if (this.hasSubscriptions) this.primary?.say(message);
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
    for (const link of this.all) link.release();
  }

  /** The links to nodes that are there. */
  get linked(): Link[] {
    return this.all.filter((link) => link.node !== undefined);
  }

  /** What is spoken with the node to which clients are carried. */
  get protocol(): number {
    return this.linked[0]?.protocol ?? 0;
  }

  /** Sends an event to rooms, on all nodes. */
  broadcast(emit: Emit): void {
    const linked = this.linked;
    if (linked.length === 0) return this.later({ emit: { ...emit, near: false, skip: [] } });
    this.reach(linked, (link, reach) => link.say({ emit: { ...emit, ...reach } }));
  }

  /** The same, and collects the acknowledgements. */
  ask(
    emit: Emit,
    timeout: number | undefined,
    counted: (clients: number) => void,
    answered: (packet: Packet) => void,
  ): void {
    const linked = this.linked;
    if (linked.length === 0) return counted(0);
    const q = (this.question += 1);
    const end = (): boolean => this.questions.delete(q);
    const timer = setTimeout(end, timeout ?? ANSWERS);
    // The node reads only whole, non-negative numbers.
    timeout = timeout === undefined ? undefined : Math.min(Math.max(Math.ceil(timeout) || 0, 0), 2 ** 31 - 1);
    timer.unref();
    this.questions.set(q, { counts: linked.length, clients: 0, counted, answered, timer });
    this.reach(linked, (link, reach) => link.say({ ask: { q, timeout, emit: { ...emit, ...reach } } }));
  }

  /** Says something to another server, or to all others. */
  relay(to: string | null, body: Uint8Array): void {
    const word: ToNode = { relay: { to, body } };
    if (this.primary) this.primary.say(word);
    else this.later(word);
  }

  private claim(): void {
    if (this.isNamed) return;
    this.isNamed = true;
    const { nodes, path } = this.identity;
    this.identity.application = this.given ?? claim(nodes, path);
    sit(nodes, this.identity);
  }

  private reach(linked: Link[], say: (link: Link, reach: Reach) => void): void {
    for (const link of linked) {
      const near = link !== this.primary;
      const others = near ? [] : linked.filter((other) => other !== link);
      say(link, { near, skip: others.map((other) => other.node?.node ?? "") });
    }
  }

  private later(word: ToNode): void {
    if (this.early.length < EARLY) this.early.push(word);
  }

  private up(link: Link): void {
    if (!this.primary) this.setPrimary(link);
    for (const word of this.early.splice(0)) link.say(word);
    this.emit("up", link);
  }

  private down(link: Link): void {
    if (link === this.primary) this.setPrimary(this.linked[0]);
    this.emit("down", link);
  }

  private setPrimary(link: Link | undefined): void {
    this.primary = link;
    this.emit("primary", link);
  }

  private heard(link: Link, word: FromNode): void {
    if (word.count) {
      this.counted(word.count.q, word.count.n);
    } else if (word.ack) {
      this.questions.get(word.ack.q)?.answered(word.ack.p);
    } else if (!(word.relay ?? word.lost) || link === this.primary) {
      // What servers say to one another comes by each link.
      this.emit("word", link, word);
    }
  }

  private counted(q: number, clients: number): void {
    const question = this.questions.get(q);
    if (!question) return;
    question.clients += clients;
    question.counts -= 1;
    if (question.counts === 0) question.counted(question.clients);
  }
}
