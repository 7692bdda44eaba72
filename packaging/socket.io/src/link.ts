import { EventEmitter } from "node:events";
import type { IncomingMessage } from "node:http";
import type { Socket } from "node:net";
import { isEarly, pathOf, type Seat } from "./applications";
import type { LinkOrder } from "./link-order";
import { machineKey } from "./machine";
import type { NodeOptions } from "./node-options";
import type { TidingsOptions } from "./options";
import { UnconfirmedChanges } from "./unconfirmed-changes";
import { BROKEN, type Listener, WebSocket } from "./websocket";
import { read, write } from "./wire";
import { type FromNode, type Hello, isTooOld, type Part, PROTOCOL, type Roster, type ToNode } from "./words";
import { WriteQueue } from "./write-queue";

/** How long to wait before the first and the latest try to be linked again, in milliseconds. */
const AGAIN = { first: 50, latest: 500 };

/** Delay after a failure that is unlikely to end soon, such as a rejected key, in milliseconds. */
const SLOW_RETRY_DELAY_MS = 2000;

/** How long a node may be silent, which says something every 2.5 s. */
const SILENCE = 12_000;

/** How long a server leaves clients to another of its process that is linked at the same time, in milliseconds. */
const TURN = 50;

/** How long it does so at most: the other one may have no way to the node. */
const TURNS = 5000;

/** Words in one message. */
const MANY = 1000;

/** Packet data after which a message is sent, so that a burst stays far below the node's limit for one message. */
const MAX_BATCH_LENGTH = 4 << 20;

/** Who is linked. */
export interface Identity extends Part, Seat {
  id: string;
  /** The nodes, as servers of this process know whether they have the same. */
  nodes: string;
  /** Whether it is asked before clients connect that come to the node itself. */
  judges: boolean;
  /** The Engine.IO options for its clients. */
  options: NodeOptions;
  name: string;
  key: string;
}

interface Events {
  /** Messages that are sent now take effect together with `ready`. */
  opening: [];
  /** The node takes part from here on. */
  up: [Hello];
  word: [FromNode];
  /** The link is gone; it is made again. */
  down: [];
  /** It cannot be made, and why. */
  failed: [Error];
}

/** What the links of one server share. */
export interface LinkContext {
  identity: Identity;
  ca: TidingsOptions["ca"];
  order?: LinkOrder;
  /** Returns the link that the server already has to a node. */
  findLinkTo?(instance: string | undefined): Link | undefined;
}

/** The way to one node, made again whenever it breaks. */
export class Link extends EventEmitter<Events> {
  /** What the node said of itself, while it is there. */
  node: Hello | undefined;
  /** Identifies the process at the other end. */
  instance: string | undefined;
  /** The latest `servers` of this connection. */
  roster: Roster | undefined;
  /** Whether the node has sent `drain` on this connection. */
  isDraining = false;
  /** Whether another link to the same address has replaced this one, which therefore does not reconnect. */
  isReplaced = false;
  /** Whether the link has ever been up. */
  hasLinked = false;
  /** The latest failure since a node last sent `hello`. */
  lastError: Error | undefined;
  /** The link that already leads to this address's node. While there is one, this link stays disconnected. */
  standbyFor: Link | undefined;
  private readonly identity: Identity;
  /** Present if emits on this connection can be resent. */
  changes: UnconfirmedChanges | undefined;
  private isPaused = false;
  private readonly writes = new WriteQueue((frame) => this.socket?.send(frame));
  /** The messages in `out` that must wait for something on other links. */
  private readonly conditions = new Map<ToNode, Promise<unknown>>();
  private isFlushQueued = false;
  private socket: WebSocket | undefined;
  private out: ToNode[] = [];
  /** Characters and bytes of the packets in `out`. */
  private outLength = 0;
  /** Counts messages of the node whose words handlers have heard. */
  turn = 0;
  private flushing = false;
  /** Words that came since the node was last told so. */
  private dealt = 0;
  private pause = AGAIN.first;
  private timer: NodeJS.Timeout | undefined;
  private silence: NodeJS.Timeout | undefined;
  private closed = false;
  /** Whether the process goes on for this link alone. */
  private keeps = true;
  private stream: Socket | undefined;
  private readonly pendingSyncs = new Map<number, () => void>();
  private lastSyncId = 0;
  private isSilent = false;
  /** The headers with which the link was last requested. */
  private credentials: Record<string, string> = {};

  constructor(
    readonly url: string,
    /** The IP address for all of the link's connections. TLS and `Host` use the name in `url`. */
    readonly address: string,
    private readonly context: LinkContext,
  ) {
    super();
    this.identity = context.identity;
  }

  get isStandby(): boolean {
    return this.standbyFor !== undefined;
  }

  /** Whether this server forwards live events to the node's clients itself. */
  get deliversEvents(): boolean {
    return this.identity.delivers && this.node !== undefined;
  }

  /** Where the node is, without what of its address may be a secret. */
  private get place(): string {
    const { origin } = new URL(this.url);
    return this.hasLinked && !origin.includes(this.address) ? `${origin} (${this.address})` : origin;
  }

  /** Identifies the link's destination among the servers of this process. */
  private get destination(): string {
    return `${this.url} ${this.address}`;
  }

  /** Begins to be linked, now and whenever the link is lost. */
  open(): void {
    this.closed = false;
    this.ask(this.identity.key);
  }

  /** Connects a standby again, because the link for which it stands by is draining or down. */
  endStandby(): void {
    if (this.closed) return;
    this.standbyFor = undefined;
    this.identity.linked.delete(this.destination);
    this.open();
  }

  /** Waits longer than usual after the attempt that is just failing. */
  delayRetry(): void {
    this.pause = SLOW_RETRY_DELAY_MS;
  }

  /** Opens a stream connection to the node, with the link's key. */
  connectStreams(listener: Listener): WebSocket {
    return this.connect({ ...this.credentials, "tidings-streams": "1" }, listener);
  }

  private connect(headers: Record<string, string>, listener: Listener): WebSocket {
    const endpoint = new URL("api/v1/link", this.url.endsWith("/") ? this.url : `${this.url}/`);
    return new WebSocket(endpoint, { address: this.address, headers, ca: this.context.ca }, listener);
  }

  /** Asks the node for a link, with this key. */
  private ask(key: string): void {
    this.credentials = key ? { authorization: `Bearer ${key}` } : {};
    const socket: WebSocket = this.connect(this.credentials, {
      stream: (stream) => this.hold(stream),
      opened: (headers) => (this.instance = headers["tidings-instance"]?.toString()),
      refused: (response) => void this.refused(socket, key, response),
      failed: (error) => this.fail(socket, this.unreached(error)),
      pinged: () => socket === this.socket && this.heard(),
      message: (bytes) => socket === this.socket && this.received(socket, bytes),
      closed: (code, reason) => this.lost(socket, code, reason),
    });
    this.socket = socket;
    // Also while it is being made.
    this.heard();
  }

  /** Says something, together with all else of this turn. */
  say(word: ToNode): void {
    const conditions = this.context.order?.track(this, word);
    if (conditions?.length) this.conditions.set(word, Promise.all(conditions));
    this.changes?.track(word);
    this.out.push(word);
    this.outLength += packetLength(word);
    if (this.out.length >= MANY || this.outLength >= MAX_BATCH_LENGTH) {
      this.flush();
    } else if (!this.flushing) {
      this.flushing = true;
      setImmediate(() => {
        this.flushing = false;
        this.flush();
      });
    }
  }

  /** Resolves once the node has applied everything that was sent before, or the link is lost. */
  sync(): Promise<void> {
    if (!this.node) return Promise.resolve(this.flush());
    return new Promise((resolve) => this.afterSync(resolve));
  }

  /** Like `sync`, but calls back before the node's next message is handled. */
  afterSync(callback: () => void): void {
    this.requestSynced((q) => ({ sync: { q } }), callback);
  }

  /** Like `sync`, but for all nodes. What they had sent for this link by then has also arrived. */
  barrier(): Promise<void> {
    if (!this.node) return Promise.resolve(this.flush());
    return new Promise((resolve) => this.requestSynced((q) => ({ barrier: { q } }), resolve));
  }

  private requestSynced(request: (q: number) => ToNode, callback: () => void): void {
    const q = (this.lastSyncId += 1);
    this.say(request(q));
    this.pendingSyncs.set(q, callback);
  }

  /** Writes everything, also what is held back. */
  flushAll(): void {
    this.setPaused(false);
    this.writes.release();
  }

  /** Holds back all messages, or sends those that were held back. */
  setPaused(isPaused: boolean): void {
    this.isPaused = isPaused;
    this.flush();
  }

  /** Flushes after the running callback and its promises, ahead of the other callbacks of this turn. */
  flushSoon(): void {
    if (this.isFlushQueued) return;
    this.isFlushQueued = true;
    const flush = (): void => {
      this.isFlushQueued = false;
      this.flush();
    };
    queueMicrotask(() => process.nextTick(flush));
  }

  /** From here on the process may end though there is this link. */
  release(): void {
    this.keeps = false;
    this.stream?.unref();
    this.timer?.unref();
  }

  /** Drops the connection, so that the node gets a new `ready`. */
  reconnect(): void {
    this.flush();
    this.writes.release();
    this.socket?.terminate();
  }

  /** Replaces the messages that wait for the end of this turn. */
  revise(change: (messages: ToNode[]) => ToNode[]): void {
    this.out = change(this.out);
  }

  /** Ends the link for good; what was said before is still sent. Resolves when the node has read it, or is lost. */
  close(): Promise<void> {
    const { node, stream } = this;
    this.closed = true;
    clearTimeout(this.timer);
    clearTimeout(this.silence);
    if (this.node) {
      this.settle();
      this.say({ bye: {} });
      this.flushAll();
    }
    this.node = undefined;
    if (!this.isReplaced) this.identity.linked.delete(this.destination);
    this.resolveSyncs();
    this.socket?.close();
    return new Promise((resolve) => (node && stream ? stream.once("close", () => resolve()) : resolve()));
  }

  private hold(stream: Socket): void {
    this.stream = stream;
    if (!this.keeps) stream.unref();
  }

  private resolveSyncs(): void {
    for (const resolve of this.pendingSyncs.values()) resolve();
    this.pendingSyncs.clear();
  }

  /** Writes what is waiting for the end of this turn. */
  flush(): void {
    if (this.isPaused) return;
    const words = this.out;
    this.out = [];
    this.outLength = 0;
    let start = 0;
    for (const [message, condition] of this.conditions) {
      const index = words.indexOf(message, start);
      if (index < 0) continue;
      if (index > start) this.writes.write(write(words.slice(start, index)));
      this.writes.holdUntil(condition);
      start = index;
    }
    this.conditions.clear();
    if (words.length > 0) this.writes.write(write(words.slice(start)));
  }

  private received(socket: WebSocket, message: Buffer): void {
    // What is still on its way goes to another server.
    if (this.closed) return;
    this.isSilent = false;
    for (const word of read(message)) {
      if (word.hello) {
        if (isTooOld(word.hello)) return this.refuseOldNode(socket, word.hello);
        this.lastError = undefined;
        this.standbyFor = this.context.findLinkTo?.(this.instance);
        if (this.standbyFor) return this.standBy();
        this.greeted(word.hello);
        continue;
      }
      // The node does not keep room events for another server.
      if (!word.event) this.dealt += 1;
      if (word.synced) {
        this.pendingSyncs.get(word.synced.q)?.();
        this.pendingSyncs.delete(word.synced.q);
      } else {
        if (word.servers) this.roster = word.servers;
        if (word.drain) this.isDraining = true;
        this.emit("word", word);
      }
    }
    if (this.dealt === 0) return;
    // Events reach the application's handlers a few steps later in this turn.
    this.flushing = true;
    setImmediate(() => {
      this.turn += 1;
      this.settle();
      this.flushing = false;
      this.flush();
    });
  }

  /** Tells the node what it need not say to another server any more. */
  private settle(): void {
    if (this.dealt > 0) this.say({ done: { n: this.dealt } });
    this.dealt = 0;
  }

  /** Leaves before `ready`, and tries again later, because the node may have been upgraded by then. */
  private refuseOldNode(socket: WebSocket, { version }: Hello): void {
    this.fail(socket, new Error(`the node at ${this.place} runs Tidings ${version}, but this package needs 0.5 or later. Upgrade the node`));
    this.delayRetry();
    socket.close();
    this.lost(socket, BROKEN, "");
  }

  /** Leaves before `ready`, so that the node never counts a second link. */
  private standBy(): void {
    clearTimeout(this.silence);
    this.hasLinked = false;
    this.identity.linked.add(this.destination);
    this.socket?.close();
    this.socket = undefined;
  }

  private greeted(node: Hello): void {
    const { id, name, nodes, application, survive, judges, delivers, timeout, options, roster } = this.identity;
    const path = pathOf(nodes, this.identity);
    const waits = this.identity.takes && isEarly(nodes, this.identity, this.destination);
    const takes = this.identity.takes && !waits;
    this.identity.linked.add(this.destination);
    this.hasLinked = true;
    this.out = [];
    this.outLength = 0;
    this.dealt = 0;
    this.node = node;
    this.roster = undefined;
    this.changes = node.recoverable.length > 0 ? new UnconfirmedChanges(this) : undefined;
    this.isDraining = this.isPaused = false;
    this.say({ ready: { protocol: PROTOCOL, id, name, application, path, survive, takes, delivers, timeout, options, roster } });
    if (judges) this.say({ judge: {} });
    this.emit("opening");
    // Requests that waited for the link are forwarded in this turn, and must not overtake the options.
    this.flush();
    if (waits) this.takeLater(node);
    this.pause = AGAIN.first;
    this.heard();
    this.emit("up", node);
  }

  /** Takes clients a turn after the server that others of them are for. */
  private takeLater(node: Hello, latest = Date.now() + TURNS): void {
    const waits = Date.now() < latest && isEarly(this.identity.nodes, this.identity, this.destination);
    const next = (): void => {
      if (this.node !== node) return;
      if (waits) this.takeLater(node, latest);
      else this.say({ take: {} });
    };
    setTimeout(next, TURN).unref();
  }

  private heard(): void {
    clearTimeout(this.silence);
    this.isSilent = false;
    this.silence = setTimeout(() => {
      // If this process was blocked, the node's pings are waiting to be read.
      this.isSilent = true;
      setImmediate(() => (this.isSilent ? this.socket?.terminate() : this.closed || this.heard()));
    }, SILENCE).unref();
  }

  private fail(socket: WebSocket, error: Error): void {
    if (socket !== this.socket || this.closed) return;
    this.lastError = error;
    this.emit("failed", error);
  }

  private lost(socket: WebSocket, code: number, reason: string): void {
    if (socket !== this.socket) return;
    clearTimeout(this.silence);
    this.writes.clear();
    this.context.order?.forget(this);
    const wasLinked = this.node !== undefined;
    this.node = undefined;
    if (reason) this.fail(socket, new Error(`${this.place}: ${reason} (${code})`));
    if (wasLinked) {
      if (!this.isReplaced) this.identity.linked.delete(this.destination);
      this.resolveSyncs();
      this.emit("down");
    }
    this.socket = undefined;
    if (this.closed || this.isReplaced) return;
    // Not all at once when a node comes back.
    this.timer = setTimeout(() => this.open(), this.pause * (0.5 + Math.random() / 2));
    if (!this.keeps) this.timer.unref();
    this.pause = Math.min(this.pause * 2, AGAIN.latest);
  }

  /** The node, or something else, does not take a key. Without one, that of this machine may do. */
  private async refused(socket: WebSocket, key: string, { statusCode = 0, headers }: IncomingMessage): Promise<void> {
    let why = `${this.place} answered ${statusCode}${this.advice(statusCode)}`;
    try {
      const found = key ? undefined : await machineKey(this.url, headers["tidings-key-file"]);
      if (found && socket === this.socket && !this.closed) return this.ask(found);
    } catch (error) {
      why += `; or ${(error as Error).message}`;
    }
    this.fail(socket, new Error(why));
    if (statusCode < 500) this.delayRetry();
    this.lost(socket, BROKEN, "");
  }

  /** What to write where a node, or something else, answers so. */
  private advice(status: number): string {
    if (status === 401 || status === 403) {
      const what = this.identity.key ? "this key is unknown, or does not have the scope `backend`" : "there is no key";
      return `: ${what}. Set TIDINGS_API_KEY=… to a key from \`tidings key create app --scope backend\``;
    }
    if (status < 400 || status >= 500) return "";
    const { protocol, hostname } = new URL(this.url);
    const example = `TIDINGS_URL=${protocol}//${hostname}:8081`;
    return `: this is not the private port of a node. Set ${example}, or the port of \`listen.private\``;
  }

  private unreached(error: NodeJS.ErrnoException): Error {
    if (error.code?.startsWith("HPE_")) return new Error(`${this.place} does not speak HTTP${this.advice(400)}`);
    if (error.code !== "ECONNREFUSED") return error;
    const message = `nothing listens at ${this.place}. Start the node, or set TIDINGS_URL=… to its private address`;
    return Object.assign(new Error(message), { syscall: error.syscall });
  }
}

/** Returns the characters and bytes of the packet or body in a message, or 0 if it has none. */
export function packetLength(message: ToNode): number {
  let holder;
  if ("packet" in message) holder = message.packet;
  else if ("emit" in message) holder = message.emit;
  else if ("ask" in message) holder = message.ask.emit;
  else return "relay" in message ? message.relay.body.length : 0;
  let length = 0;
  for (const part of holder.p) length += part.length;
  return length;
}
