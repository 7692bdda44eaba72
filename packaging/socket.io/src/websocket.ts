import { createHash, randomBytes } from "node:crypto";
import { type ClientRequest, type IncomingHttpHeaders, type IncomingMessage, request as plain } from "node:http";
import { request as secure } from "node:https";
import type { Socket } from "node:net";
import { singleUse } from "./agent";
import { BINARY, CLOSE, framed, type Message, Messages, PING, PONG } from "./frames";
import type { TidingsOptions } from "./options";
import { readOnce } from "./sync-read";

/** What a server adds to the key to show that it speaks the protocol: RFC 6455, 1.3. */
const PROOF = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/** The codes of a close that named none, and of an end without a close. */
const NO_CODE = 1005;
export const BROKEN = 1006;

/** How long a server may take to end a connection that is closed, in milliseconds. */
const GOODBYE = 30_000;

/** Who is told what happens. `refused` or `closed` is the last, and comes once. */
export interface Listener {
  /** There is a connection, which may not be made yet. */
  stream?(stream: Socket): void;
  /** Frames can be sent from now on. */
  opened?(headers: IncomingHttpHeaders): void;
  /** The answer is no upgrade. */
  refused(response: IncomingMessage): void;
  /** It cannot be made, or the server has broken the protocol. */
  failed(error: Error): void;
  pinged?(): void;
  message(bytes: Buffer): void;
  closed(code: number, reason: string): void;
}

/**
 * The WebSocket of a link. Every event of a client and every answer passes here, often with cold caches: the streams
 * and options of a general library made an answer a tenth slower.
 */
export class WebSocket {
  private state: "opening" | "open" | "closing" | "closed" = "opening";
  private readonly request: ClientRequest;
  private stream: Socket | undefined;
  private readonly messages = new Messages();
  /** The server's close, or what stands for it: nothing is read behind it. */
  private last: [code: number, reason: string] | undefined;
  private goodbye: NodeJS.Timeout | undefined;
  private isReferenced = true;

  constructor(
    url: URL,
    { address, headers, ca }: { address?: string; headers: Record<string, string>; ca: TidingsOptions["ca"] },
    private readonly listener: Listener,
  ) {
    const key = randomBytes(16).toString("base64");
    const upgrade = { connection: "Upgrade", upgrade: "websocket", "sec-websocket-version": "13", "sec-websocket-key": key };
    const ask = url.protocol === "https:" ? secure : plain;
    // The agent takes the name for SNI and for the certificate check from `Host`.
    const options = { agent: singleUse(url.protocol), ca, headers: { host: url.host, ...headers, ...upgrade } };
    this.request = ask(url, address ? { ...options, hostname: address } : options)
      .on("socket", (stream) => listener.stream?.(stream))
      .on("upgrade", (response, stream, ahead) => this.upgraded(key, response, stream, ahead))
      .on("response", (response) => {
        this.state = "closed";
        this.request.destroy();
        listener.refused(response);
      })
      .on("error", (error) => {
        if (this.state !== "opening") return;
        listener.failed(error);
        this.ended();
      })
      .end();
  }

  /** Sends a frame, if it is open. */
  send(frame: Buffer): void {
    if (this.state === "open") this.stream?.write(frame);
  }

  /** Ends it once the server has what was sent. */
  close(payload: Uint8Array = new Uint8Array()): void {
    if (this.state === "opening") return this.terminate();
    if (this.state !== "open") return;
    this.send(framed(CLOSE, payload));
    this.state = "closing";
    this.goodbye = setTimeout(() => this.terminate(), GOODBYE);
  }

  /** Ends it now. */
  terminate(): void {
    if (this.stream) this.stream.destroy();
    else this.request.destroy(new Error("the node did not respond"));
  }

  /** Keeps the process alive, as at first. */
  ref(): void {
    this.isReferenced = true;
    this.stream?.ref();
  }

  /** Lets the process exit although the connection is open. */
  unref(): void {
    this.isReferenced = false;
    this.stream?.unref();
  }

  /** Processes the bytes that have arrived, without the event loop. Returns whether more can follow. */
  readNow(): boolean {
    while (this.stream && !this.last) {
      const result = readOnce(this.stream, (bytes) => this.received(bytes));
      if (result !== "data") return result === "empty";
    }
    return false;
  }

  private upgraded(key: string, { headers }: IncomingMessage, stream: Socket, ahead: Buffer): void {
    this.stream = stream;
    // An error is followed by the end, which says all.
    stream.on("error", () => undefined).on("close", () => this.ended());
    const proof = createHash("sha1").update(key + PROOF).digest("base64");
    if (headers.upgrade?.toLowerCase() !== "websocket" || headers["sec-websocket-accept"] !== proof) {
      return this.broken(new Error("the response is not a WebSocket handshake"));
    }
    this.state = "open";
    if (ahead.length > 0) stream.unshift(ahead);
    stream.setNoDelay().on("data", (chunk: Buffer) => this.received(chunk));
    if (!this.isReferenced) stream.unref();
    this.listener.opened?.(headers);
  }

  private received(chunk: Buffer): void {
    if (this.last) return;
    this.messages.push(chunk);
    for (let message = this.next(); message; message = this.next()) {
      if (message.kind === BINARY) this.listener.message(message.payload);
      else this.control(message);
    }
  }

  private next(): Message | undefined {
    try {
      return this.last ? undefined : this.messages.next();
    } catch (error) {
      this.broken(error as Error);
      return undefined;
    }
  }

  private control({ kind, payload }: Message): void {
    if (kind === PING) {
      this.send(framed(PONG, payload));
      this.listener.pinged?.();
    } else if (kind === CLOSE) {
      const hasCode = payload.length >= 2;
      this.last = [hasCode ? payload.readUInt16BE() : NO_CODE, payload.toString("utf8", 2)];
      this.close(payload.subarray(0, hasCode ? 2 : 0));
      this.stream?.end();
    }
  }

  private broken(error: Error): void {
    this.last = [BROKEN, ""];
    this.terminate();
    this.listener.failed(error);
  }

  private ended(): void {
    this.state = "closed";
    clearTimeout(this.goodbye);
    this.listener.closed(...(this.last ?? [BROKEN, ""]));
  }
}
