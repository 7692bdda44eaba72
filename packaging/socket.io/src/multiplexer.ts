/**
 * The stream connection to a node, which all proxied requests and WebSockets share (docs/link.md). It needs nothing of
 * the public listener, and a socket for each WebSocket would cost more CPU than Engine.IO's whole handshake.
 */
import { BINARY, frame, HEAD } from "./frames";
import type { Listener, WebSocket } from "./websocket";

/** Frame types. */
export const OPEN = 1;
export const DATA = 2;
export const CREDIT = 3;
export const END = 4;
export const CLOSE = 5;

/** The type, the stream id and a number. */
const FRAME_HEADER_BYTES = 9;

/** Size at which a message is sent before the end of the turn. */
const MAX_BATCH_BYTES = 1 << 20;

/** Credit for the output that an exiting process still relays. Over TLS, it could not grant more later. */
const EXIT_CREDIT_BYTES = 64 << 20;

/** Minimum time between the reads of an exiting process. Every stream asks for one, and one serves them all. */
const EXIT_READ_INTERVAL_MS = 0.5;

/** The WebSocket close code for a protocol violation. */
const PROTOCOL_ERROR = 1002;

/** Maximum number of times that a load balancer is asked again for the link's node. Any node is accepted after that. */
const MAX_REDIALS = 32;

/** Receives the frames of one stream. */
export interface StreamListener {
  /** `bytes` is part of a larger buffer, and must be copied to be kept. */
  received(bytes: Buffer): void;
  credited(bytes: number): void;
  /** The node has ended the stream, or the connection is lost. */
  ended(): void;
}

/** A frame that waits for the end of the turn. A text payload is Latin-1. */
interface PendingFrame {
  type: number;
  id: number;
  number: number;
  payload: Buffer | string | undefined;
}

/** Connects when the first stream is opened, and again for the next stream after a loss. */
export class Multiplexer {
  private socket: WebSocket | undefined;
  /** Connections to other nodes. They stay open during redials, or a least-connections balancer would repeat its choice. */
  private readonly misrouted: WebSocket[] = [];
  private isConnected = false;
  private readonly streams = new Map<number, StreamListener>();
  private lastId = 0;
  private pending: PendingFrame[] = [];
  private pendingBytes = 0;
  private isClosed = false;
  /** Set once the process exits. */
  private lastRead: { at: number; isOpen: boolean } | undefined;

  constructor(
    private readonly connect: (listener: Listener) => WebSocket,
    readonly onError: (error: Error) => void,
    /** The name of the link's node. */
    private readonly nodeName?: string,
  ) {}

  /** Opens a stream and returns its id. */
  open(listener: StreamListener): number {
    this.socket ??= this.connect(this.socketListener());
    if (this.streams.size === 0) this.socket.ref();
    do this.lastId = (this.lastId + 1) % 2 ** 30;
    while (this.streams.has(this.lastId));
    this.streams.set(this.lastId, listener);
    this.send(OPEN, this.lastId);
    return this.lastId;
  }

  /** Queues a frame, unless its stream is closed. */
  send(type: number, id: number, number = 0, payload?: Buffer | string): void {
    if (!this.streams.has(id)) return;
    if (this.pending.push({ type, id, number, payload }) === 1) setImmediate(this.flush);
    this.pendingBytes += FRAME_HEADER_BYTES + (payload?.length ?? 0);
    if (this.pendingBytes >= MAX_BATCH_BYTES) this.flush();
  }

  closeStream(id: number): void {
    this.send(CLOSE, id);
    if (this.streams.delete(id) && this.streams.size === 0) this.idle();
  }

  /** Closes the connection once its streams are closed. */
  close(): void {
    this.isClosed = true;
    if (this.streams.size === 0) this.idle();
  }

  /** Processes the frames that have arrived, without the event loop. Returns whether more can follow. */
  readNow(): boolean {
    if (!this.lastRead) {
      for (const id of this.streams.keys()) this.send(CREDIT, id, EXIT_CREDIT_BYTES);
      this.flush();
    }
    if (!this.lastRead || performance.now() - this.lastRead.at >= EXIT_READ_INTERVAL_MS) {
      this.lastRead = { isOpen: this.socket?.readNow() ?? false, at: performance.now() };
    }
    return this.lastRead.isOpen;
  }

  private idle(): void {
    this.socket?.unref();
    if (!this.isClosed) return;
    this.flush();
    this.socket?.close();
  }

  private readonly flush = (): void => {
    if (!this.isConnected || this.pending.length === 0) return;
    const bytes = Buffer.allocUnsafe(HEAD + this.pendingBytes);
    let at = HEAD;
    for (const { type, id, number, payload } of this.pending) {
      bytes[at] = type;
      bytes.writeUInt32BE(id, at + 1);
      at = bytes.writeUInt32BE(number, at + 5);
      if (typeof payload === "string") bytes.write(payload, at, "latin1");
      else if (payload) bytes.set(payload, at);
      at += payload?.length ?? 0;
    }
    this.pending = [];
    this.pendingBytes = 0;
    this.socket?.send(frame(BINARY, bytes, at));
  };

  private socketListener(): Listener {
    let isOtherNode = false;
    return {
      opened: ({ "tidings-node": name = this.nodeName }) => {
        isOtherNode = name !== this.nodeName && this.misrouted.length < MAX_REDIALS;
        if (isOtherNode) return this.redial();
        this.closeMisrouted();
        this.isConnected = true;
        this.flush();
      },
      refused: ({ statusCode }) => {
        this.onError(new Error(`the node answered ${statusCode} to the stream connection`));
        this.lost();
      },
      failed: (error) => {
        if (this.streams.size > 0) this.onError(error);
      },
      message: (bytes) => this.received(bytes),
      closed: (code, reason) => {
        if (isOtherNode) return;
        if (code === PROTOCOL_ERROR) this.onError(new Error(`the node closed the stream connection: ${reason}`));
        this.lost();
      },
    };
  }

  /** Nothing was sent to the other node, so no request is repeated. */
  private redial(): void {
    if (this.socket) this.misrouted.push(this.socket);
    if (this.streams.size > 0) this.socket = this.connect(this.socketListener());
    else this.lost();
  }

  private closeMisrouted(): void {
    for (const socket of this.misrouted.splice(0)) socket.terminate();
  }

  private received(bytes: Buffer): void {
    for (let at = 0; at < bytes.length; ) {
      const type = bytes[at];
      const start = at + FRAME_HEADER_BYTES;
      if (start > bytes.length) return this.socket?.terminate();
      const stream = this.streams.get(bytes.readUInt32BE(at + 1));
      const number = bytes.readUInt32BE(at + 5);
      at = type === DATA ? start + number : start;
      if (at > bytes.length) return this.socket?.terminate();
      try {
        if (type === DATA) stream?.received(bytes.subarray(start, at));
        else if (type === CREDIT) stream?.credited(number);
        else if (type === END) stream?.ended();
      } catch (error) {
        // An application's listener has thrown. The other streams must not lose their frames.
        process.nextTick(() => {
          throw error;
        });
      }
    }
  }

  private lost(): void {
    this.closeMisrouted();
    const streams = [...this.streams.values()];
    this.streams.clear();
    this.socket = undefined;
    this.isConnected = false;
    this.pending = [];
    this.pendingBytes = 0;
    for (const stream of streams) stream.ended();
  }
}
