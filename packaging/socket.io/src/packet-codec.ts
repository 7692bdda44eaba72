import { decode, encode } from "@msgpack/msgpack";
import { Decoder, Encoder, type Packet as ParserPacket, PacketType } from "socket.io-parser";
import type { Namespace } from "socket.io-stock";
import { buffer, copyAttachments, type Packet } from "./words";

/** Name of the event that wraps the output of a custom parser, which nodes cannot read. */
const WRAPPER = "tidings:packet";

/** Maximum length of an event name on a node. */
const MAX_EVENT_NAME_BYTES = 1024;

/** An event or an acknowledgement, decoded. */
export interface DataPacket {
  type: PacketType;
  nsp?: string;
  id?: number;
  data: unknown[];
}

/** A packet as the application's parser encodes it for clients. */
export type EncodedPacket = (string | Uint8Array)[];

interface Parser {
  Decoder: new () => Decoder;
}

const standardEncoder = new Encoder();

/** Converts between an application's packets and those of the link, which always use Socket.IO's default parser. */
export class PacketCodec {
  private readonly encoder: { encode(packet: DataPacket): EncodedPacket };
  private readonly customParser: Parser | undefined;

  constructor(private readonly nsp: Namespace) {
    const server = nsp.server as unknown as { encoder: PacketCodec["encoder"]; opts?: { parser?: Parser } };
    this.encoder = server.encoder;
    this.customParser = server.opts?.parser;
  }

  encodeForClients(packet: DataPacket): EncodedPacket {
    packet.nsp = this.nsp.name;
    return this.encoder.encode(packet);
  }

  /** Returns whether nodes accept an event of this name. */
  isRoutable(name: unknown): boolean {
    if (this.customParser || Number.isFinite(name)) return true;
    return typeof name === "string" && name !== "" && Buffer.byteLength(name) <= MAX_EVENT_NAME_BYTES && name.isWellFormed();
  }

  /** Converts the result of `encodeForClients` for the link. */
  toLink(encoded: EncodedPacket, type = PacketType.EVENT): Packet {
    if (!this.customParser) return encoded.length === 1 ? (encoded as Packet) : withByteArrays(encoded);
    return this.encodeStandard(type, [WRAPPER, encode(withByteArrays(encoded))]);
  }

  /** Returns a packet of the link as clients need it. */
  forClients(packet: Packet): EncodedPacket {
    if (!this.customParser) return withBuffers(packet);
    const data = decodeWith(new Decoder(), packet);
    return unwrap(data) ?? this.encodeForClients({ type: PacketType.EVENT, data });
  }

  /** Returns the data of a packet of the link, which the recovery log may keep. */
  decode(packet: Packet): unknown[] {
    const data = decodeWith(new Decoder(), copyAttachments(packet));
    const wrapped = this.customParser && unwrap(data);
    return this.customParser && wrapped ? decodeWith(new this.customParser.Decoder(), wrapped) : data;
  }

  /** Encodes a client's acknowledgement of `event` in the format that the event's sender can read. */
  encodeAck(event: Packet, data: unknown[]): Packet {
    if (!this.customParser || !unwrap(decodeWith(new Decoder(), event))) return this.encodeStandard(PacketType.ACK, data);
    return this.toLink(this.encodeForClients({ type: PacketType.ACK, id: 0, data }), PacketType.ACK);
  }

  private encodeStandard(type: PacketType, data: unknown[]): Packet {
    const id = type === PacketType.ACK ? 0 : undefined;
    return withByteArrays(standardEncoder.encode({ type, nsp: this.nsp.name, id, data }));
  }
}

function unwrap([name, bytes]: unknown[]): EncodedPacket | undefined {
  return name === WRAPPER && bytes instanceof Uint8Array ? withBuffers(decode(bytes) as EncodedPacket) : undefined;
}

function decodeWith(decoder: Decoder, parts: EncodedPacket): unknown[] {
  let data: unknown[] = [];
  decoder.on("decoded", (packet: ParserPacket) => (data = (packet.data ?? []) as unknown[]));
  for (const part of withBuffers(parts)) decoder.add(part);
  return data;
}

function withBuffers(parts: EncodedPacket): EncodedPacket {
  return parts.map((part) => (typeof part === "string" ? part : buffer(part)));
}

/** MessagePack would encode an `ArrayBuffer` as an empty map. */
function withByteArrays(parts: (EncodedPacket[number] | ArrayBuffer)[]): Packet {
  return parts.map((part) => (part instanceof ArrayBuffer ? new Uint8Array(part) : part)) as Packet;
}
