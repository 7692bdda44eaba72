/** Relays one proxied request, or one WebSocket, between a client and a node. */
import type { OutgoingHttpHeaders, ServerResponse } from "node:http";
import type { Duplex } from "node:stream";
import { refusalOf } from "./admission";
import type { Engine } from "./engine";
import type { ClientRequest } from "./request";
import { formatHeaders } from "./request-head";
import { parseHeaders, type ResponseHead } from "./response-parser";
import type { Receiver, Stream } from "./stream";

/** Response headers that describe the connection to the node. The client's connection has its own. */
const CONNECTION_HEADERS = ["connection", "keep-alive", "transfer-encoding"] as const;

/** Finds the session id in Engine.IO's `open` packet. */
const OPEN_PACKET_SID = /^0\{.*?"sid":"([^"]+)"/;

/** Maximum time for a WebSocket client to read its last frames and close, as at a node. */
const CLOSE_TIMEOUT_MS = 15_000;

/** The parts of `Readable` and `Writable` that relaying with backpressure needs. */
interface Source {
  pause(): unknown;
  resume(): unknown;
}

interface Sink {
  readonly writableNeedDrain: boolean;
  write(part: Buffer): boolean;
  once(event: "drain", listener: () => void): unknown;
}

/** Identifies the Engine.IO session of a proxied request. */
export interface SessionKey {
  /** The `sid`, or the handshake's token for as long as the `sid` is unknown. */
  value: string;
}

/** What an exchange needs of its proxy. */
export interface ExchangeOwner {
  readonly engine: Engine;
  finished(exchange: Exchange): void;
}

/** What both kinds of exchange have in common. */
export abstract class Exchange implements Receiver {
  /** Whether the node was asked to close the session, and so will end this exchange. */
  isClosing = false;
  protected status = 0;
  /** The body of a response with which the node rejects the request. */
  private rejection = "";
  protected isFinished = false;

  constructor(
    protected readonly owner: ExchangeOwner,
    protected readonly request: ClientRequest,
    readonly upstream: Stream,
    readonly client: Duplex,
    readonly session: SessionKey,
  ) {}

  /** Sends the request to the node. */
  abstract start(path: string, headers: OutgoingHttpHeaders): void;
  abstract head(head: ResponseHead): void;
  abstract body(part: Buffer, isLast: boolean): void;
  abstract aborted(): void;

  /** Closes the client's connection behind its buffered output. */
  closeClient(): void {
    const { client } = this;
    if (this.status !== 101) return closeAfterFlush(client);
    if (client.writableEnded || client.destroyed) return;
    // The client may still send, such as a pong. A closed socket would answer with a reset, which discards output.
    client.resume().end(() => {
      const timeout = setTimeout(() => client.destroy(), CLOSE_TIMEOUT_MS).unref();
      client.once("close", () => clearTimeout(timeout));
    });
  }

  /** Closes both connections at once. */
  destroy(): void {
    if (this.isFinished) return;
    this.upstream.destroy();
    this.client.destroy();
    this.finish();
  }

  protected finish(): void {
    this.isFinished = true;
    this.owner.finished(this);
  }

  /** Reports a rejection as `connection_error`. The node words it as Engine.IO does. */
  protected readRejection(part: Buffer, isLast: boolean): void {
    this.rejection += part.toString();
    const refusal = isLast && refusalOf(this.request, this.rejection);
    if (refusal) this.owner.engine.refused(this.request, refusal);
  }

  /** Writes `part`, and pauses its source while the target is congested. */
  protected forward(part: Buffer, source: Source, target: Sink): void {
    const wasCongested = target.writableNeedDrain;
    if (target.write(part) || wasCongested) return;
    source.pause();
    target.once("drain", () => this.isFinished || source.resume());
  }
}

/** A polling request. */
export class PollExchange extends Exchange {
  private isRequestSent = false;

  constructor(
    owner: ExchangeOwner,
    request: ClientRequest,
    upstream: Stream,
    session: SessionKey,
    private readonly response: ServerResponse,
  ) {
    super(owner, request, upstream, request.socket, session);
  }

  start(path: string, headers: OutgoingHttpHeaders): void {
    const { request, upstream } = this;
    const isChunked = request.headers["transfer-encoding"] !== undefined;
    const length = isChunked ? undefined : Number(request.headers["content-length"] ?? 0);
    if (isChunked) Object.assign(headers, { "transfer-encoding": "chunked", "content-length": undefined });
    this.response.on("close", () => this.destroy());
    this.isRequestSent = length === 0;
    upstream.send(request.method ?? "GET", path, headers, this);
    if (!this.isRequestSent) this.sendBody(length);
  }

  head(head: ResponseHead): void {
    this.status = head.status;
    const headers = parseHeaders(head);
    for (const name of CONNECTION_HEADERS) if (name in headers) delete headers[name];
    if (headers["set-cookie"]) {
      // Listeners of `initial_headers` find the cookie under Engine.IO's spelling.
      headers["Set-Cookie"] = [headers["set-cookie"]].flat();
      delete headers["set-cookie"];
    }
    if (head.status === 200) this.owner.engine.headers(headers, this.request);
    // A middleware may have answered meanwhile, such as one for timeouts.
    if (this.response.headersSent) return this.destroy();
    this.response.writeHead(head.status, headers);
  }

  body(part: Buffer, isLast: boolean): void {
    if (this.isFinished) return;
    if (this.status !== 200) this.readRejection(part, isLast);
    else if (!this.request._query.sid) this.readSid(part);
    if (!isLast) return this.forward(part, this.upstream, this.response);
    this.upstream.destroy();
    this.end(part);
  }

  aborted(): void {
    if (this.response.headersSent) return this.destroy();
    this.response.writeHead(502);
    this.end();
  }

  private end(lastPart?: Buffer): void {
    this.response.end(lastPart);
    // The rest of a rejected body is discarded.
    if (!this.isRequestSent) this.request.resume();
    this.finish();
  }

  /** Sends a body of `length` bytes, or in chunks if its length is unknown. */
  private sendBody(length: number | undefined): void {
    const { request, upstream } = this;
    let remaining = length ?? Infinity;
    const onEnd = (): void => {
      if (this.isFinished) return;
      // A middleware has consumed a part of the body. The node must not wait for it.
      if (length !== undefined && remaining > 0) return upstream.end();
      if (length === undefined) upstream.write(Buffer.from("0\r\n\r\n"));
      this.isRequestSent = true;
    };
    if (request.readableEnded) return onEnd();
    request.on("end", onEnd).on("data", (data: Buffer | string) => {
      const part = typeof data === "string" ? Buffer.from(data, request.readableEncoding ?? undefined) : data;
      remaining -= part.length;
      if (this.isFinished || part.length === 0) return;
      if (remaining < 0) return this.destroy();
      this.forward(length === undefined ? toChunk(part) : part, request, upstream);
    });
  }

  private readSid(part: Buffer): void {
    this.session.value = OPEN_PACKET_SID.exec(part.toString("latin1"))?.[1] ?? this.session.value;
  }
}

/** A WebSocket: its handshake, and then its bytes in both directions. */
export class TunnelExchange extends Exchange {
  constructor(
    owner: ExchangeOwner,
    request: ClientRequest,
    upstream: Stream,
    session: SessionKey,
    client: Duplex,
    /** Bytes that the client sent directly after its request. */
    private early: Buffer | undefined,
    /** Response headers from middlewares. */
    private readonly extraHeaders: OutgoingHttpHeaders,
  ) {
    super(owner, request, upstream, client, session);
  }

  start(path: string, headers: OutgoingHttpHeaders): void {
    headers.connection = "Upgrade";
    headers.upgrade = this.request.headers.upgrade;
    headers["content-length"] = undefined;
    this.client.on("close", () => this.destroy());
    this.upstream.send(this.request.method ?? "GET", path, headers, this);
  }

  head(head: ResponseHead): void {
    const { client, upstream, extraHeaders } = this;
    this.status = head.status;
    if (head.status !== 101) {
      // The end of the connection delimits the body.
      const text = head.text.replace(/\r\n(connection|transfer-encoding):.*/gi, "");
      return void client.write(`${text}\r\nconnection: close\r\n\r\n`, "latin1");
    }
    this.owner.engine.headers(extraHeaders, this.request);
    // The `open` packet usually follows in the same read.
    client.cork();
    process.nextTick(() => client.uncork());
    client.write(`${head.text}\r\n${formatHeaders(extraHeaders)}\r\n`, "latin1");
    if (this.early?.length) upstream.write(this.early);
    this.early = undefined;
    client.on("data", (part: Buffer) => this.isFinished || this.forward(part, client, upstream));
    if (client.readableEnded) upstream.end();
    else client.on("end", () => upstream.end());
  }

  body(part: Buffer, isLast: boolean): void {
    if (this.isFinished) return;
    if (this.status !== 101) this.readRejection(part, isLast);
    if (part.length > 0) this.forward(part, this.upstream, this.client);
    if (isLast) this.aborted();
  }

  aborted(): void {
    this.upstream.destroy();
    this.closeClient();
    this.finish();
  }
}

/** Closes a connection once its buffered output is written. */
export function closeAfterFlush(socket: Duplex): void {
  // Unread input would turn the close into a reset, which discards output.
  socket.resume().end(() => socket.destroy());
}

function toChunk(part: Buffer): Buffer {
  return Buffer.concat([Buffer.from(`${part.length.toString(16)}\r\n`), part, Buffer.from("\r\n")]);
}
