import { EventEmitter } from "node:events";
import type { Socket } from "socket.io-stock";
import type { Engine } from "./engine";
import type { SessionKey } from "./exchange";
import { inside } from "./internals";
import type { Link } from "./link";
import { type ClientRequest, closeRequest } from "./request";
import { buffer, type Entrant, type Opened, type Packet } from "./words";

/** Options of a write, as Socket.IO gives them. */
export interface WriteOptions {
  compress?: boolean;
  volatile?: boolean;
}

/** Called when a packet has been handed to the node. */
type SendCallback = (transport: Connection["transport"]) => void;

/** The reasons that Socket.IO has a name for; all others are Tidings' own. */
const REASONS: ReadonlySet<string> = new Set([
  "transport error",
  "transport close",
  "forced close",
  "ping timeout",
  "parse error",
]);

/** Whether the client goes by a word: its connection broke, or it asked to leave. */
type Farewell = "lost" | "asked" | undefined;

/** What a word of the node does. */
interface Word {
  act: () => void;
  farewell: Farewell;
}

/** One client, as Engine.IO's socket. */
export class Connection extends EventEmitter {
  /** Replaced before `connection` is emitted, if the application generates its own ids. */
  id: string;
  readonly protocol = 4;
  readonly remoteAddress: string;
  readyState: "open" | "closing" | "closed" = "open";
  /** Whether the client began with another transport. */
  upgraded = false;
  /** The node reports only completed upgrades. */
  readonly upgrading = false;
  /** What Socket.IO looks at before it writes what may be dropped. */
  readonly transport: { name: string; writable: boolean };
  /** What is being written in this turn. */
  writeBuffer: { type: string; data: string | Uint8Array; options: WriteOptions }[] = [];
  /** Clients on their way into a namespace, by its name. */
  readonly entrants = new Map<string, Entrant>();
  /** Sockets by namespace. */
  readonly sockets = new Map<string, Socket>();
  /** The packet whose attachments are still to come. */
  private packet: Packet | undefined;
  private missing = 0;
  /** What clients of earlier servers said, while middlewares see them again; by namespace. */
  private readonly resuming = new Map<string, Packet[]>();
  /** What came before middlewares of the engine were done. */
  private early: Packet[] | undefined = [];
  /** Words of the node that wait until handlers have what the client said before. */
  private readonly held: Word[] = [];
  /** The link's turn in which the client spoke last. */
  private spoke = -1;

  constructor(
    readonly server: Engine,
    readonly link: Link,
    readonly opened: Opened,
    public request: ClientRequest,
    /** Set for a client of the application's port. */
    readonly session: SessionKey | undefined,
  ) {
    super();
    this.id = opened.sid ?? `${link.node?.node ?? ""}:${opened.c}`;
    this.remoteAddress = opened.address;
    this.transport = { name: opened.transport, writable: true };
  }

  /** Socket.IO listens from here on. */
  begin(): void {
    const early = this.early ?? [];
    this.early = undefined;
    for (const packet of early) this.receive(packet);
    this.goOn();
  }

  /** Does what a word of the node says, once what the client said before it went has been heard. */
  hear(act: () => void, farewell?: Farewell): void {
    // Socket.IO passes over what a client says in the moment in which it asks to leave.
    const speaks = farewell === "lost" && this.spoke === this.link.turn;
    const waits = farewell && (speaks || this.early !== undefined || this.resuming.size > 0);
    if (this.held.length === 0 && !waits) return act();
    this.held.push({ act, farewell });
    if (this.held.length === 1) this.goOn();
  }

  /** The client has left a namespace. */
  left(nsp: string, reason: string): void {
    const socket = this.sockets.get(nsp);
    this.sockets.delete(nsp);
    if (socket) inside(socket)._onclose(reason);
  }

  /** The client sent a packet. */
  receive(packet: Packet): void {
    if (this.early) {
      this.early.push(packet);
      return;
    }
    this.spoke = this.link.turn;
    const resuming = this.resuming.size > 0 && this.resuming.get(namespace(packet[0]));
    // It waits for the answer to CONNECT.
    if (resuming && !packet[0].startsWith("0")) {
      resuming.push(packet);
      return;
    }
    for (const part of packet) {
      if (this.readyState !== "open") return;
      const data = typeof part === "string" ? part : buffer(part);
      this.emit("packet", { type: "message", data });
      this.emit("data", data);
      this.emit("message", data);
    }
  }

  /** The client asks for a namespace, or is in it already. */
  enter(entrant: Entrant): void {
    this.entrants.set(entrant.nsp, entrant);
    const nsp = entrant.nsp === "/" ? "" : `${entrant.nsp},`;
    this.receive([`0${nsp}${entrant.auth ?? ""}`]);
    // It is in already, and speaks.
    if (entrant.resumed) this.resuming.set(entrant.nsp, []);
  }

  /** It has answered a ping of the node. */
  answered(): void {
    if (this.readyState !== "open") return;
    this.emit("packet", { type: "pong" });
    this.emit("heartbeat");
  }

  /** Sends a part of a packet: its text, or an attachment of the text before. */
  write(data: string | Uint8Array, given?: WriteOptions | SendCallback | null, callback?: SendCallback): this {
    if (typeof given === "function") return this.write(data, undefined, given);
    if (this.readyState !== "open") return this;
    if (callback) this.once("drain", () => callback(this.transport));
    const options = given ?? {};
    const written = { type: "message", data, options };
    this.emit("packetCreate", written);
    this.writeBuffer.push(written);
    if (typeof data === "string") {
      this.packet = [data];
      this.missing = /^[56]/.test(data) ? Number.parseInt(data.slice(1), 10) : 0;
    } else if (this.packet) {
      // MessagePack would encode an `ArrayBuffer` as an empty map, for which a node ends the link.
      this.packet.push(data instanceof ArrayBuffer ? new Uint8Array(data) : data);
      this.missing -= 1;
    }
    if (this.packet && this.missing <= 0) {
      if (this.resuming.size > 0 && /^[04]/.test(this.packet[0])) this.resumed(namespace(this.packet[0]));
      const { c } = this.opened;
      this.link.say({ packet: { c, p: this.packet, volatile: options.volatile === true } });
      this.packet = undefined;
      this.busy();
    }
    return this;
  }

  /** Engine.IO's other name for `write`. */
  send(data: string | Uint8Array, options?: WriteOptions | SendCallback | null, callback?: SendCallback): this {
    return this.write(data, options, callback);
  }

  /** Ends the connection. */
  close(): this {
    if (this.readyState === "open") {
      this.readyState = "closing";
      this.link.say({ close: { c: this.opened.c } });
      process.nextTick(() => this.ended("forced close"));
    }
    return this;
  }

  /** The connection has ended. */
  ended(reason: string): void {
    if (this.readyState === "closed") return;
    this.readyState = "closed";
    // An application can have removed the request.
    if (this.request) closeRequest(this.request);
    const known = REASONS.has(reason);
    this.emit("close", known ? reason : "transport close", known ? undefined : { description: reason });
  }

  /** A client of an earlier server is in again, or refused: what it said meanwhile follows. */
  private resumed(nsp: string): void {
    // Socket.IO notes its socket once this packet is written.
    process.nextTick(() => {
      const packets = this.resuming.get(nsp) ?? [];
      this.resuming.delete(nsp);
      if (this.sockets.get(nsp)?.connected) for (const packet of packets) this.receive(packet);
      this.goOn();
    });
  }

  /** Goes on with what is held, once handlers have heard what came before. */
  private goOn(): void {
    if (this.held.length === 0) return;
    setImmediate(() => {
      if (this.early || this.resuming.size > 0) return;
      this.spoke = -1;
      for (const { act, farewell } of this.held.splice(0)) this.hear(act, farewell);
    });
  }

  /** Until the end of this turn there is more to be written. */
  private busy(): void {
    if (!this.transport.writable) return;
    this.transport.writable = false;
    setImmediate(() => {
      this.emit("flush", this.writeBuffer);
      this.server.emit("flush", this, this.writeBuffer);
      this.writeBuffer = [];
      this.transport.writable = true;
      this.emit("drain");
      this.server.emit("drain", this);
    });
  }
}

/** The namespace of a packet. */
function namespace(text: string): string {
  return /^[0-6](?:\d+-)?(\/[^,]*)/.exec(text)?.[1] ?? "/";
}
