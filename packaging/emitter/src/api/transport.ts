/** Sends a request once, with `fetch`, and interprets the response. */
import { addressHint, describeNetworkError, isConnectError, keyHint } from "../diagnosis";
import { classifyCode, type Failure } from "../failover";
import { ApiError } from "./error";
import { isClosing, type Pool } from "./pool";
import type { Request } from "./request";

/** The public listener's `not_found`, which must not pass for a session that has already ended. */
const UNKNOWN_ROUTE = "there is nothing at this path";

export type Body = Record<string, unknown>;

/** A failed attempt. `failure` is set if it may be retried. */
export interface Failed {
  error: ApiError;
  failure?: Failure;
}

export type Outcome = { body: Body; isCutOff?: boolean } | Failed;

export async function send(pool: Pool, key: string, request: Request, timeoutMs: number): Promise<Outcome> {
  const { address } = pool;
  const deadline = performance.now() + timeoutMs;
  const controller = new AbortController();
  const timer = setTimeout(() => controller.abort(), timeoutMs);
  let response: Response;
  let text: string;
  try {
    ({ response, text } = await pool.fetch(`/api/v1${request.path}`, {
      method: request.method,
      headers: { authorization: `Bearer ${key}`, "content-type": "application/json", "tidings-cancel-on-close": "true" },
      body: request.body,
      redirect: "manual",
      signal: controller.signal,
      // Bun silently resends a DELETE that fails on a reused connection, which would hide that it may have been applied.
      ...(request.method === "DELETE" && { keepalive: false }),
    }));
  } catch (cause) {
    if (isNextSignal(cause)) throw cause;
    const isTimeout = controller.signal.aborted;
    const kind = isConnectError(cause) ? "connection_failed" : "no_response";
    const reason = isTimeout ? `the node did not respond within ${Math.round(timeoutMs)} ms` : describeNetworkError(cause);
    const error = new ApiError(kind, `${address}: ${reason}`, { maybeApplied: kind === "no_response" });
    return { error, failure: { kind, isTimeout } };
  } finally {
    clearTimeout(timer);
  }

  const { ok, status, headers } = response;
  const body = status === 204 ? {} : parseObject(text);
  if (isClosing(response) && suggestsOtherNode(status, body)) await pool.purge(deadline - performance.now());
  if (ok && body && (!request.expects || request.expects in body)) return { body, isCutOff: headers.has("tidings-cut-off") };
  const nodeError = readNodeError(body, keyHint(status, key));
  const failed = nodeError && nodeError.error.message !== UNKNOWN_ROUTE ? nodeError : describeForeignResponse(address, status);
  failed.error.status = status;
  if (failed.failure) failed.failure.retryAfterMs = Number(headers.get("retry-after")) * 1000 || 0;
  return failed;
}

/** Returns whether Next.js has thrown to end a static rendering. It must get that error back. */
function isNextSignal(error: unknown): boolean {
  return "digest" in Object(error) || "$$typeof" in Object(error);
}

/** Tells a node's reason to close a connection from that of a proxy, which may close it after any response. */
function suggestsOtherNode(status: number, body: Body | undefined): boolean {
  const hasFailedEmit = Array.isArray(body?.results) && body.results.some((result) => readNodeError(result)?.failure);
  return status === 503 || hasFailedEmit || body?.unreachable !== undefined;
}

/** Returns the error in a node's response, or in one result of a batch. */
export function readNodeError(body: Body | undefined, hint = ""): Failed | undefined {
  const { code, message } = Object(body?.error) as Body;
  if (typeof code !== "string") return undefined;
  const kind = classifyCode(code);
  // These can also end a write that is in progress.
  const maybeApplied = ["unavailable", "draining", "internal"].includes(code);
  return { error: new ApiError(code, `${message}${hint && `; ${hint}`}`, { maybeApplied }), failure: kind && { kind } };
}

/** Describes a response from a proxy, or from another server at a wrong address. */
function describeForeignResponse(address: string, status: number): Failed {
  const message = `a proxy at ${address} responded with ${status}`;
  if (status === 413) return { error: new ApiError("too_large", message) };
  if (status === 429) return { error: new ApiError("rate_limited", message), failure: { kind: "unavailable" } };
  if (status >= 500) {
    return { error: new ApiError("no_response", message, { maybeApplied: true }), failure: { kind: "no_response" } };
  }
  const unexpected = `the response with status ${status} is not from a node's API; ${addressHint(address)}`;
  return { error: new ApiError("invalid_response", unexpected, { maybeApplied: status < 300 }) };
}

function parseObject(text: string): Body | undefined {
  try {
    const value: unknown = JSON.parse(text);
    return value && typeof value === "object" ? (value as Body) : undefined;
  } catch {
    return undefined;
  }
}
