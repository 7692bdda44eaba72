/** One proxied request or WebSocket on the stream connection, with flow control in both directions. */
import type { OutgoingHttpHeaders } from "node:http";
import { CREDIT, DATA, END, type Multiplexer, type StreamListener } from "./multiplexer";
import { formatRequest } from "./request-head";
import { type ResponseListener, ResponseParser } from "./response-parser";

/** The credit with which each direction starts. */
const WINDOW_BYTES = 256 << 10;

/** Receives the response to one request. The last call is `body` with `isLast`, or `aborted`. */
export interface Receiver extends ResponseListener {
  aborted(): void;
}

/** Has only as much of a socket as an exchange needs, because a `Duplex` is expensive to create. */
export class Stream implements StreamListener {
  private readonly id: number;
  private parser: ResponseParser | undefined;
  private receiver: Receiver | undefined;
  /** Bytes that the node still accepts. */
  private credit = WINDOW_BYTES;
  /** Bytes that wait for credit. */
  private unsent: Buffer | undefined;
  private isEnding = false;
  private onDrain: (() => void) | undefined;
  /** Bytes that were passed on since the node last got credit. */
  private consumed = 0;
  /** What arrived during a pause, as Latin-1: small buffers would each retain a large one. Bounded by the window. */
  private held: string | undefined;
  private isExiting = false;

  constructor(private readonly multiplexer: Multiplexer) {
    this.id = multiplexer.open(this);
  }

  get writableNeedDrain(): boolean {
    return this.unsent !== undefined;
  }

  /** Sends the head of the request. Its body follows with `write`. */
  send(method: string, path: string, headers: OutgoingHttpHeaders, receiver: Receiver): void {
    this.receiver = receiver;
    this.parser = new ResponseParser(method, receiver);
    const head = formatRequest(method, path, headers);
    if (head.length > this.credit) this.write(Buffer.from(head, "latin1"));
    else this.sendData(head);
  }

  /** Returns `false` if some bytes have to wait for credit. */
  write(part: Buffer): boolean {
    const bytes = this.unsent ? Buffer.concat([this.unsent, part]) : part;
    this.unsent = bytes.length > this.credit ? bytes.subarray(this.credit) : undefined;
    this.sendData(this.unsent ? bytes.subarray(0, this.credit) : bytes);
    return !this.unsent;
  }

  once(_event: "drain", listener: () => void): void {
    this.onDrain = listener;
  }

  end(): void {
    this.isEnding = true;
    if (!this.unsent) this.multiplexer.send(END, this.id);
  }

  pause(): void {
    if (!this.isExiting) this.held ??= "";
  }

  resume(): void {
    const { held } = this;
    this.held = undefined;
    if (held) this.deliver(Buffer.from(held, "latin1"));
  }

  /** Closes the stream without notifying the receiver. A reused one could be closed by the node just as a request is sent. */
  destroy(): void {
    this.parser = this.receiver = this.unsent = this.held = undefined;
    this.multiplexer.closeStream(this.id);
  }

  /** Processes the bytes that have arrived, without the event loop. Returns whether more can follow. */
  readNow(): boolean {
    this.isExiting = true;
    this.resume();
    return this.parser !== undefined && this.multiplexer.readNow() && this.parser !== undefined;
  }

  received(bytes: Buffer): void {
    if (this.held === undefined) this.deliver(Buffer.from(bytes));
    else this.held += bytes.toString("latin1");
  }

  credited(bytes: number): void {
    const { unsent, onDrain } = this;
    this.credit += bytes;
    this.unsent = undefined;
    if (!unsent || !this.write(unsent)) return;
    this.onDrain = undefined;
    if (this.isEnding) this.end();
    onDrain?.();
  }

  ended(): void {
    this.resume();
    if (this.parser?.finish()) this.destroy();
    else this.abort();
  }

  private sendData(payload: Buffer | string): void {
    this.credit -= payload.length;
    if (payload.length > 0) this.multiplexer.send(DATA, this.id, payload.length, payload);
  }

  private deliver(bytes: Buffer): void {
    this.consumed += bytes.length;
    if (this.consumed >= WINDOW_BYTES / 2) {
      this.multiplexer.send(CREDIT, this.id, this.consumed);
      this.consumed = 0;
    }
    const error = this.parser?.push(bytes);
    if (!error) return;
    this.multiplexer.onError(error);
    this.abort();
  }

  private abort(): void {
    const { receiver } = this;
    this.destroy();
    receiver?.aborted();
  }
}
