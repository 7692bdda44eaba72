/** An incremental parser for a node's HTTP/1.1 responses (RFC 9112). */

/** Maximum size of a response head or of a line in a chunked body, in bytes. */
const MAX_HEAD_BYTES = 65_536;

const EMPTY: Buffer = Buffer.alloc(0);

export interface ResponseHead {
  status: number;
  /** The status line and the header lines as received, without a final line break. */
  text: string;
}

export interface ResponseListener {
  head(head: ResponseHead): void;
  /** Receives the next part of the body, or of the new protocol after status 101. The last part may be empty. */
  body(part: Buffer, isLast: boolean): void;
}

class InvalidResponseError extends Error {}

type State = "head" | "body" | "chunk size" | "chunk" | "chunk end" | "trailers" | "until close" | "done";

/** Parses one response. */
export class ResponseParser {
  private state: State = "head";
  /** The start of a head or line whose end has not arrived. */
  private partial = EMPTY;
  /** Bytes left in the body or in the current chunk. */
  private remaining = 0;

  constructor(
    private readonly method: string,
    private readonly listener: ResponseListener,
  ) {}

  /** Parses more bytes. Returns the error if they are not a valid response. */
  push(chunk: Buffer): Error | undefined {
    let bytes = this.partial.length === 0 ? chunk : Buffer.concat([this.partial, chunk]);
    this.partial = EMPTY;
    try {
      while (bytes.length > 0) bytes = this.step(bytes);
      return undefined;
    } catch (error) {
      // Other errors come from the listener, and so from the application's handlers.
      if (error instanceof InvalidResponseError) return error;
      throw error;
    }
  }

  /** Handles the end of the connection. Returns whether the response is complete. */
  finish(): boolean {
    if (this.state === "until close") this.complete(EMPTY);
    return this.state === "done";
  }

  /** Consumes the start of `bytes` and returns the rest. */
  private step(bytes: Buffer): Buffer {
    if (this.state === "done") throw new InvalidResponseError("unexpected data after the response");
    if (this.state === "until close") {
      this.listener.body(bytes, false);
      return EMPTY;
    }
    if (this.state === "body" || this.state === "chunk") return this.readContent(bytes);
    const terminator = this.state === "head" ? "\r\n\r\n" : "\r\n";
    const end = bytes.indexOf(terminator, 0, "latin1");
    if ((end === -1 ? bytes.length : end) > MAX_HEAD_BYTES) throw new InvalidResponseError("the response head is too long");
    if (end === -1) {
      this.partial = bytes;
      return EMPTY;
    }
    const text = bytes.toString("latin1", 0, end);
    if (this.state === "head") this.readHead(text);
    else this.readChunkLine(text);
    return bytes.subarray(end + terminator.length);
  }

  private readHead(text: string): void {
    const status = Number(/^HTTP\/1\.[01] ([1-9]\d\d)/.exec(text)?.[1]);
    if (Number.isNaN(status)) throw new InvalidResponseError("the response is not HTTP/1.1");
    // An interim response precedes the real one.
    if (status < 200 && status !== 101) return;
    this.state = status === 101 ? "until close" : this.readFraming(status, text);
    this.listener.head({ status, text });
    if (this.state === "done") this.complete(EMPTY);
  }

  /** Returns the state in which the body starts (RFC 9112, 6.3). */
  private readFraming(status: number, head: string): State {
    if (this.method === "HEAD" || status === 204 || status === 304) return "done";
    if (/^transfer-encoding:.*\bchunked\b/im.test(head)) return "chunk size";
    const length = /^content-length:[ \t]*(\d{1,15})[ \t]*$/im.exec(head)?.[1];
    if (length === undefined) return "until close";
    this.remaining = Number(length);
    return this.remaining === 0 ? "done" : "body";
  }

  private readChunkLine(line: string): void {
    if (this.state === "trailers") {
      if (line === "") this.complete(EMPTY);
    } else if (this.state === "chunk end") {
      if (line !== "") throw new InvalidResponseError("a chunk is longer than its size");
      this.state = "chunk size";
    } else {
      if (!/^[\da-f]{1,12}(;|$)/i.test(line)) throw new InvalidResponseError("invalid chunk size");
      this.remaining = Number.parseInt(line, 16);
      this.state = this.remaining === 0 ? "trailers" : "chunk";
    }
  }

  private readContent(bytes: Buffer): Buffer {
    const part = bytes.subarray(0, Math.min(bytes.length, this.remaining));
    this.remaining -= part.length;
    if (this.remaining === 0 && this.state === "body") {
      this.complete(part);
    } else {
      if (this.remaining === 0) this.state = "chunk end";
      this.listener.body(part, false);
    }
    return bytes.subarray(part.length);
  }

  private complete(lastPart: Buffer): void {
    this.state = "done";
    this.listener.body(lastPart, true);
  }
}

/** Returns the header fields of a response by their lower-case names. A repeated field has a list of values. */
export function parseHeaders({ text }: ResponseHead): Record<string, string | string[]> {
  const headers: Record<string, string | string[]> = {};
  for (const line of text.split("\r\n").slice(1)) {
    const colon = line.indexOf(":");
    const name = line.slice(0, colon).toLowerCase();
    const value = line.slice(colon + 1).trim();
    headers[name] = Object.hasOwn(headers, name) ? [headers[name], value].flat() : value;
  }
  return headers;
}
