/**
 * Connections to a node's public listener, if it has no streams. They are plain sockets, because `http.request` costs
 * about as much CPU as Engine.IO's whole handshake and cannot be read while the process exits.
 */
import type { OutgoingHttpHeaders } from "node:http";
import { connect, type Socket, type TcpNetConnectOpts } from "node:net";
import { connect as connectTls, type ConnectionOptions } from "node:tls";
import { type ResponseListener, ResponseParser } from "./response-parser";
import { readOnce } from "./sync-read";

/** Maximum number of idle connections kept per node. Further ones are closed. */
const MAX_IDLE_CONNECTIONS = 256;

/** Error codes of a connection that the node closed, which is not a fault. */
const CLOSED_BY_PEER: ReadonlySet<string | undefined> = new Set(["ECONNRESET", "EPIPE"]);

/** Valid header names and values (RFC 9110, 5.1 and 5.5). */
const HEADER_NAME = /^[\w!#$%&'*+.^`|~-]+$/;
const HEADER_VALUE = /^[\t\x20-\x7e\x80-\xff]*$/;

/** Shared by all connections: each read is copied out before the next. */
const readBuffer = Buffer.allocUnsafeSlow(65_536);

/** A node's public listener. */
export interface Endpoint {
  host: string;
  port: number;
  tls: ConnectionOptions | undefined;
}

/** Receives the response to one request. The last call is `body` with `isLast`, or `aborted`. */
export interface Receiver extends ResponseListener {
  aborted(): void;
}

/** The parts of `Readable` and `Writable` that relaying with backpressure needs. */
export interface Source {
  pause(): unknown;
  resume(): unknown;
}

export interface Sink {
  readonly writableNeedDrain: boolean;
  write(part: Buffer): boolean;
  once(event: "drain", listener: () => void): unknown;
  end(): unknown;
  cork?(): void;
  uncork?(): void;
}

/** Takes one request to a node: a connection, or a stream of the stream connection. */
export interface Channel {
  readonly socket: Source & Sink;
  /** Sends the head of a request. What follows it is written to `socket`. */
  send(method: string, path: string, headers: OutgoingHttpHeaders, receiver: Receiver): void;
  /** Gives the channel up after a complete request and response. */
  release(): void;
  /** Closes the channel without notifying the receiver. */
  destroy(): void;
  /** Processes the bytes that have arrived, without the event loop. Returns whether more can follow. */
  readNow(): boolean;
}

/** The connections to one node. */
export class UpstreamPool {
  private readonly idle: Upstream[] = [];
  private isClosed = false;

  constructor(
    readonly endpoint: Endpoint,
    private readonly onError: (error: Error) => void,
  ) {}

  /** Returns an idle connection, or else a new one. */
  acquire(): Upstream {
    const upstream = this.idle.pop();
    upstream?.socket.ref();
    return upstream ?? this.connect();
  }

  connect(): Upstream {
    return new Upstream(this);
  }

  release(upstream: Upstream): void {
    if (this.isClosed || this.idle.length >= MAX_IDLE_CONNECTIONS) return upstream.destroy();
    upstream.socket.resume().unref();
    this.idle.push(upstream);
  }

  remove(upstream: Upstream): void {
    const index = this.idle.indexOf(upstream);
    if (index !== -1) this.idle.splice(index, 1);
  }

  report(error: NodeJS.ErrnoException): void {
    if (CLOSED_BY_PEER.has(error.code)) return;
    const { host, port, tls } = this.endpoint;
    const hint = tls && !("syscall" in error) ? "; set the option ca to the node's CA certificate" : "";
    this.onError(new Error(`${tls ? "https" : "http"}://${host}:${port}: ${error.message}${hint}`));
  }

  /** Closes the idle connections now, and the others when they are released. */
  close(): void {
    this.isClosed = true;
    for (const upstream of this.idle.splice(0)) upstream.destroy();
  }
}

/** One connection, with at most one request in flight. */
export class Upstream implements Channel {
  readonly socket: Socket;
  private parser: ResponseParser | undefined;
  private receiver: Receiver | undefined;

  constructor(private readonly pool: UpstreamPool) {
    const { host, port, tls } = pool.endpoint;
    const callback = (length: number): boolean => {
      this.receive(Buffer.from(readBuffer.subarray(0, length)));
      return true;
    };
    const options: TcpNetConnectOpts = { host, port, noDelay: true, onread: { buffer: readBuffer, callback } };
    this.socket = tls ? connectTls({ ...options, ...tls }).setNoDelay() : connect(options);
    this.socket.on("error", (error) => this.fail(error)).on("end", () => this.ended());
  }

  send(method: string, path: string, headers: OutgoingHttpHeaders, receiver: Receiver): void {
    this.receiver = receiver;
    this.parser = new ResponseParser(method, receiver);
    this.socket.write(formatRequest(method, path, headers), "latin1");
  }

  /** Returns the connection to its pool after a complete request and response. */
  release(): void {
    if (!this.parser?.keepAlive || this.socket.destroyed) return this.destroy();
    this.parser = this.receiver = undefined;
    this.pool.release(this);
  }

  destroy(): void {
    this.parser = this.receiver = undefined;
    this.pool.remove(this);
    this.socket.destroy();
  }

  readNow(): boolean {
    while (this.parser) {
      const result = readOnce(this.socket, (bytes) => this.receive(bytes));
      if (result === "end") this.ended();
      else if (result !== "data") return result === "empty";
    }
    return false;
  }

  private receive(bytes: Buffer): void {
    if (!this.parser) return this.destroy();
    const error = this.parser.push(bytes);
    if (error) this.fail(error);
  }

  private ended(): void {
    if (this.parser?.finish()) this.destroy();
    else this.abort();
  }

  private fail(error: Error): void {
    if (this.receiver) this.pool.report(error);
    this.abort();
  }

  private abort(): void {
    const { receiver } = this;
    this.destroy();
    receiver?.aborted();
  }
}

/** Returns the head of a request. */
export function formatRequest(method: string, path: string, headers: OutgoingHttpHeaders): string {
  return `${method} ${path} HTTP/1.1\r\n${formatHeaders(headers)}\r\n`;
}

/** Returns header lines, each with its line break. Omits invalid ones, which a middleware may have added. */
export function formatHeaders(headers: OutgoingHttpHeaders): string {
  let lines = "";
  for (const name of Object.keys(headers)) {
    const values = headers[name];
    if (values === undefined || !HEADER_NAME.test(name)) continue;
    for (const value of Array.isArray(values) ? values : [String(values)]) {
      if (HEADER_VALUE.test(value)) lines += `${name}: ${value}\r\n`;
    }
  }
  return lines;
}
