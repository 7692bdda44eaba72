/** Verifies the requests that a node sends to a hook. */
import type { AnyEvents, NamedEvent } from "./types";

const MAX_AGE_SECONDS = 300;

/** A hook request is unsigned, forged or too old. Respond with 401. */
export class HookError extends Error {
  override readonly name = "HookError";
  /** Express, Fastify and Koa respond with this status if the error is not caught. */
  readonly status = 401;
}

export interface HookRequest {
  /** The body as it arrived, before any JSON parser. */
  body: string | Uint8Array | ArrayBuffer;
  /** The header `Tidings-Signature`. */
  signature: string | string[] | null | undefined;
  /** The hook's `secret`. */
  secret: string | undefined;
}

/** The argument of a `connect` event. */
export interface ConnectDetails {
  ip: string;
  transport: string;
  recovered: boolean;
  guest?: boolean;
  auth?: unknown;
  claims?: Record<string, unknown>;
  headers?: Record<string, string>;
}

interface HookEventFields {
  /** Stays the same if the node retries the event. */
  id: string;
  seq: number;
  socket: string;
  user: string | null;
  namespace: string;
  /** Whether the client expects an acknowledgement. */
  ack: boolean;
  /** For a subscription or snapshot: its rooms. */
  rooms?: string[];
  /** For a `disconnect`: whether the user has another socket. */
  others?: boolean;
  sender?: { claims: Record<string, unknown> | null; rooms: string[] };
}

/** `ClientEvents` maps the events that clients send. Their arguments are untrusted, whatever their type says. */
export type HookEvent<ClientEvents = AnyEvents> = HookEventFields &
  (
    | { event: "connect"; args: [ConnectDetails] }
    | { event: "disconnect"; args: [reason: string] }
    | { event: `subscribe:${string}` | `snapshot:${string}`; args: [unknown] }
    | NamedEvent<ClientEvents>
  );

/** A change in a room. It has no `socket`. */
export type RoomReport = Pick<HookEventFields, "id" | "seq" | "namespace"> & { room: string } & (
    | { event: `room-${"occupied" | "empty"}:${string}`; user: null }
    | { event: `user-${"joined" | "left"}:${string}`; user: string }
  );

/** Returns the reports on rooms among a request's events. */
export function roomReportsOf(events: { event: string }[]): RoomReport[] {
  return events.filter((it): it is RoomReport => /^(room-(occupied|empty)|user-(joined|left)):/.test(it.event));
}

/** Returns the events of a hook request. Throws a `HookError` unless a node signed it within five minutes. */
export async function verifyHook<ClientEvents = AnyEvents>(request: HookRequest): Promise<HookEvent<ClientEvents>[]> {
  const { body, signature, secret } = request;
  if (!secret || typeof secret !== "string") throw new TypeError("verifyHook needs the hook's secret, as a string");
  const [, time, hex] = /^t=(\d{1,15}),v1=([\da-f]{64})(?:,|$)/.exec(String(signature)) ?? [];
  if (!hex) throw new HookError("the header Tidings-Signature is missing or malformed");

  const prefix = toBytes(`${time}.`);
  // Express has no `body` for an empty request.
  const content = toBytes(body ?? "");
  const signed = new Uint8Array(prefix.length + content.length);
  signed.set(prefix);
  signed.set(content, prefix.length);
  const digest = Uint8Array.from(hex.match(/../g) ?? [], (pair) => parseInt(pair, 16));
  const algorithm = { name: "HMAC", hash: "SHA-256" };
  const key = await crypto.subtle.importKey("raw", new TextEncoder().encode(secret), algorithm, false, ["verify"]);
  if (!(await crypto.subtle.verify("HMAC", key, digest, signed))) {
    throw new HookError("the signature does not match; check the secret, and pass the raw body");
  }
  if (Math.abs(Date.now() / 1000 - Number(time)) > MAX_AGE_SECONDS) {
    throw new HookError("the request was not signed within five minutes of now; check the clocks");
  }
  return (JSON.parse(new TextDecoder().decode(content)) as { events: HookEvent<ClientEvents>[] }).events;
}

function toBytes(body: HookRequest["body"]): Uint8Array {
  if (typeof body === "string") return new TextEncoder().encode(body);
  if (ArrayBuffer.isView(body)) return body;
  // `instanceof` fails across realms, as in Jest.
  if (body[Symbol.toStringTag] === "ArrayBuffer") return new Uint8Array(body);
  throw new TypeError("verifyHook needs the raw body, as a string or bytes; register the route before any JSON parser");
}
