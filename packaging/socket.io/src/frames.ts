/** Frames of a WebSocket as its client has them, without extensions: RFC 6455, section 5. */

import { constants } from "node:buffer";

export const BINARY = 2;
export const CLOSE = 8;
export const PING = 9;
export const PONG = 10;
const CONTINUATION = 0;
const TEXT = 1;

/** In the first byte: the frame is the last of its message. In the second: it has a mask. */
const HIGH = 0x80;

/** Lengths from here on stand behind the second byte, in two bytes or in eight. */
const MEDIUM = 126;
const LONG = 127;

/** Maximum size of a message from the node, which already limits each part of a client's packet. */
const MOST = Math.min(constants.MAX_LENGTH, 2 ** 32 - 1);

/** Bytes before the payload of a client's frame, at most. */
export const HEAD = 14;

const NOTHING: Buffer = Buffer.alloc(0);

/** A whole message, or a control frame. */
export interface Message {
  kind: number;
  payload: Buffer;
}

/** Makes a frame of a payload that stands between `HEAD` free bytes and `end`. */
export function frame(kind: number, bytes: Buffer, end: number): Buffer {
  const length = end - HEAD;
  const start = length < MEDIUM ? 8 : length < 2 ** 16 ? 6 : 0;
  bytes[start] = HIGH | kind;
  bytes[start + 1] = HIGH | (start === 8 ? length : start === 6 ? MEDIUM : LONG);
  if (start === 6) bytes.writeUInt16BE(length, 8);
  if (start === 0) bytes.writeBigUInt64BE(BigInt(length), 2);
  // The mask. It protects proxies from browsers' scripts; here both ends know each other.
  bytes[10] = bytes[11] = bytes[12] = bytes[13] = 0;
  return bytes.subarray(start, end);
}

/** The same of a payload that has no room before it. */
export function framed(kind: number, payload: Uint8Array): Buffer {
  const bytes = Buffer.allocUnsafe(HEAD + payload.length);
  bytes.set(payload, HEAD);
  return frame(kind, bytes, bytes.length);
}

/** Cuts what a server sends into messages. */
export class Messages {
  /** What is looked at, from `at` on. */
  private bytes = NOTHING;
  private at = 0;
  /** What came behind that. It is joined once, when no byte of the frame is `missing` any more. */
  private later: Buffer[] = [];
  private missing = 0;
  /** A message whose last frame is still to come. */
  private begun: { kind: number; parts: Buffer[]; length: number } | undefined;

  push(chunk: Buffer): void {
    if (this.bytes === NOTHING) {
      this.bytes = chunk;
      return;
    }
    this.later.push(chunk);
    this.missing -= chunk.length;
    if (this.missing > 0) return;
    this.bytes = Buffer.concat([this.bytes.subarray(this.at), ...this.later]);
    this.at = 0;
    this.later = [];
  }

  /** The next one, if all of it is there. Throws if the server breaks the protocol. */
  next(): Message | undefined {
    while (this.missing <= 0 && this.bytes.length - this.at >= 2) {
      const first = this.bytes[this.at];
      const payload = this.payload();
      if (!payload) return undefined;
      if (first === (HIGH | BINARY) && !this.begun) return { kind: BINARY, payload };
      const message = this.other(first, payload);
      if (message) return message;
    }
    return undefined;
  }

  /** Takes the payload of the frame that is next. */
  private payload(): Buffer | undefined {
    const { bytes, at } = this;
    let length = bytes[at + 1];
    if (length > LONG) throw new RangeError("a frame from the server is masked");
    const start = at + (length < MEDIUM ? 2 : length === MEDIUM ? 4 : 10);
    if (start > bytes.length) return undefined;
    if (length >= MEDIUM) length = length === MEDIUM ? bytes.readUInt16BE(at + 2) : Number(bytes.readBigUInt64BE(at + 2));
    if (length + (this.begun?.length ?? 0) > MOST) throw new RangeError(`a message has more than ${MOST} bytes`);
    const end = start + length;
    this.missing = end - bytes.length;
    if (this.missing > 0) return undefined;
    this.bytes = end === bytes.length ? NOTHING : bytes;
    this.at = end === bytes.length ? 0 : end;
    return bytes.subarray(start, end);
  }

  /** A frame that is no whole binary message. */
  private other(first: number, payload: Buffer): Message | undefined {
    const kind = first & ~HIGH;
    const isLast = first >= HIGH;
    if (kind >= CLOSE && kind <= PONG && isLast && payload.length < MEDIUM) return { kind, payload };
    if (this.begun ? kind !== CONTINUATION : kind !== BINARY && kind !== TEXT) {
      throw new RangeError(`a frame may not begin with 0x${first.toString(16)} here`);
    }
    const begun = (this.begun ??= { kind, parts: [], length: 0 });
    if (payload.length > 0) begun.parts.push(payload);
    begun.length += payload.length;
    if (!isLast) return undefined;
    this.begun = undefined;
    return { kind: begun.kind, payload: Buffer.concat(begun.parts) };
  }
}
