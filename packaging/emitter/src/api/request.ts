/** Encodes requests. */
import { ApiError } from "./error";
import type { Emit } from "./types";

export interface Request {
  method: "GET" | "POST" | "DELETE";
  /** The path below `/api/v1`, with its query. */
  path: string;
  body?: string;
  /** A field of every successful response, which tells it from that of another server. Logouts have none. */
  expects?: string;
}

/** An emit with its id. It is encoded once, so that retries do not see the caller's later changes. */
export interface EncodedEmit {
  id: string;
  json: string;
  ackTimeoutMs: number | undefined;
}

const MAX_ACK_TIMEOUT_MS = 60_000;

export function encodeJson(value: unknown): string {
  try {
    return JSON.stringify(value) ?? "null";
  } catch (error) {
    throw new ApiError("invalid_params", `cannot encode the request as JSON: ${(error as Error).message}`);
  }
}

export function encodeEmit(value: unknown): EncodedEmit {
  if (typeof value !== "object" || value === null) {
    throw new ApiError("invalid_params", "an emit must be an object, such as { room, event, data }");
  }
  const emit = value as Emit;
  const id = emit.id ?? crypto.randomUUID();
  const json = encodeJson({ ...emit, id });
  if (!emit.ack) return { id, json, ackTimeoutMs: undefined };
  // The node rejects a timeout that is out of range.
  const { timeoutMs } = emit.ack;
  return { id, json, ackTimeoutMs: timeoutMs > 0 ? Math.min(timeoutMs, MAX_ACK_TIMEOUT_MS) : 0 };
}

/** Tags a template whose values are path segments. */
export function encodePath(parts: TemplateStringsArray, ...names: unknown[]): string {
  return String.raw(parts, ...names.map(encodeSegment));
}

function encodeSegment(value: unknown): string {
  // As in a body, so that an ObjectId works, and `undefined` does not become a name.
  const json = encodeJson(value);
  const name: unknown = JSON.parse(json);
  // URLs resolve `.` and `..` even if they are percent-encoded, which would select another route.
  const isValid = typeof name === "string" ? !/^\.{0,2}$/.test(name) && name.isWellFormed() : Number.isSafeInteger(name);
  if (isValid) return encodeURIComponent(name as string | number);
  const shown = json.startsWith("{") ? "an object" : value === undefined ? "undefined" : json;
  throw new ApiError("invalid_params", `${shown} cannot be used as a name or id in a path`);
}

export function encodeQuery(query: object): string {
  const entries = Object.entries(query).filter(([, value]) => value !== undefined && value !== null);
  return entries.length > 0 ? `?${new URLSearchParams(entries)}` : "";
}
