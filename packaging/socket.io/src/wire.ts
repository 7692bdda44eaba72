/**
 * Words as MessagePack. Most messages have nothing but short packets without attachments, and `done`: those are written
 * and read here, which saves a tenth of the time of an answer. All others are the library's.
 */

import { Decoder, Encoder } from "@msgpack/msgpack";
import { BINARY, frame, framed, HEAD } from "./frames";
import type { FromNode, ToNode } from "./words";

/** First bytes of values, by the specification of MessagePack. */
const FALSE = 0xc2;
const TRUE = 0xc3;
const UINT_8 = 0xcc;
const UINT_64 = 0xcf;
const FIXSTR = 0xa0;
const STR_8 = 0xd9;
const STR_32 = 0xdb;
const ARRAY_32 = 0xdd;

/** `{packet: {c:` and `p: [`, as a node says them. */
const TOLD = bytesOf("\x81\xa6packet\x82\xa1c");
const TEXT = bytesOf("\xa1p\x91");

/** `{packet: {volatile: …, c: …, p: […` with numbers of fixed width, and where these stand. */
const PACKET = bytesOf("\x81\xa6packet\x83\xa8volatile?\xa1c\xcf????????\xa1p\x91\xdb????");
const AT = { volatile: 18, c: 22, length: 34 };

/** `{done: {n: …}}`. */
const DONE = bytesOf("\x81\xa4done\x81\xa1n\xce????");

/** Characters in a short packet; there is room for three bytes of each. */
const SHORT = 1024;

const encoder = new Encoder();
const decoder = new Decoder();

/** The frame of a message. */
export function write(words: ToNode[]): Buffer {
  let room = HEAD + 5;
  for (let nth = 0; nth < words.length; nth += 1) {
    const word = words[nth];
    if ("packet" in word && word.packet.p.length === 1 && word.packet.p[0].length <= SHORT) {
      room += PACKET.length + 3 * word.packet.p[0].length;
    } else if ("done" in word) {
      room += DONE.length;
    } else {
      return framed(BINARY, encoder.encodeSharedRef(words));
    }
  }
  const bytes = Buffer.allocUnsafe(room);
  bytes[HEAD] = ARRAY_32;
  put(bytes, HEAD + 1, words.length);
  let at = HEAD + 5;
  for (let nth = 0; nth < words.length; nth += 1) {
    const word = words[nth];
    if ("packet" in word) {
      const { c, p, volatile } = word.packet;
      bytes.set(PACKET, at);
      bytes[at + AT.volatile] = volatile ? TRUE : FALSE;
      put(bytes, at + AT.c, c / 2 ** 32);
      put(bytes, at + AT.c + 4, c);
      const length = bytes.write(p[0], at + PACKET.length);
      put(bytes, at + AT.length, length);
      at += PACKET.length + length;
    } else if ("done" in word) {
      bytes.set(DONE, at);
      at += DONE.length;
      put(bytes, at - 4, word.done.n);
    }
  }
  return frame(BINARY, bytes, at);
}

/** The words of a message. */
export function read(bytes: Buffer): FromNode[] {
  return packets(bytes) ?? (decoder.decode(bytes) as FromNode[]);
}

/** Nothing, unless all are packets without attachments. */
function packets(bytes: Buffer): FromNode[] | undefined {
  if (bytes[0] !== ARRAY_32) return undefined;
  const words: FromNode[] = [];
  let at = 5;
  for (let left = number(bytes, 1, 4); left > 0; left -= 1) {
    if (!has(bytes, at, TOLD)) return undefined;
    at += TOLD.length;
    let first = bytes[at];
    let width = first >= UINT_8 && first <= UINT_64 ? 1 << (first - UINT_8) : 0;
    if ((width === 0 && first >= 0x80) || !has(bytes, at + 1 + width, TEXT)) return undefined;
    const c = width === 0 ? first : number(bytes, at + 1, width);
    at += 1 + width + TEXT.length;
    first = bytes[at];
    width = first >= STR_8 && first <= STR_32 ? 1 << (first - STR_8) : 0;
    if (width === 0 && (first & 0xe0) !== FIXSTR) return undefined;
    const start = at + 1 + width;
    at = start + (width === 0 ? first - FIXSTR : number(bytes, at + 1, width));
    words.push({ packet: { c, p: [bytes.toString(undefined, start, at)] } });
  }
  return at === bytes.length ? words : undefined;
}

function has(bytes: Buffer, at: number, expected: Buffer): boolean {
  for (let nth = 0; nth < expected.length; nth += 1) if (bytes[at + nth] !== expected[nth]) return false;
  return true;
}

/** Big-endian; not a number if it goes beyond the end. */
function number(bytes: Buffer, at: number, width: number): number {
  let value = 0;
  for (let nth = 0; nth < width; nth += 1) value = value * 256 + bytes[at + nth];
  return value;
}

/** The lowest 32 bits, big-endian. */
function put(bytes: Buffer, at: number, value: number): void {
  bytes[at] = value >>> 24;
  bytes[at + 1] = value >>> 16;
  bytes[at + 2] = value >>> 8;
  bytes[at + 3] = value;
}

function bytesOf(text: string): Buffer {
  return Buffer.alloc(text.length, text, "latin1");
}
