import { type IncomingMessage, ServerResponse } from "node:http";
import type { AllowRequest } from "./internals";
import { OriginNotAllowedError } from "./origin";
import type { ClientRequest } from "./request";

/** A middleware of the engine, as Express has them. */
export type Middleware = (
  request: IncomingMessage,
  response: ServerResponse,
  next: (error?: unknown) => void,
) => unknown;

/** Why a client may not come: the number of one of Engine.IO's messages, and what it says to developers. */
export interface Refusal {
  code: number;
  context: Record<string, unknown>;
}

/** What Engine.IO answers, by number. Nodes answer the same. */
const MESSAGES = [
  "Transport unknown",
  "Session ID unknown",
  "Bad handshake method",
  "Bad request",
  "Forbidden",
  "Unsupported protocol version",
] as const;

const UNKNOWN_TRANSPORT = 0;
const BAD_REQUEST = 3;
const FORBIDDEN = 4;

/** Options that decide who may come. */
export interface Rules {
  allowRequest: AllowRequest | undefined;
  transports: readonly unknown[] | undefined;
}

/**
 * Asks middlewares for each request, then looks at its transport, and asks `allowRequest` for the first of a client, as
 * Engine.IO does. Nobody is told if one of them answers by itself.
 */
export function admit(
  middlewares: readonly Middleware[],
  { allowRequest: allow, transports }: Rules,
  request: ClientRequest,
  response: () => ServerResponse,
  done: (refusal?: Refusal) => void,
): void {
  const allowed = (): void => {
    const { transport } = request._query;
    if (transport !== undefined && transports?.includes(transport) === false) {
      return done({ code: UNKNOWN_TRANSPORT, context: { transport } });
    }
    if (!allow || !isHandshake(request)) return done();
    allow(request, (message, success) => done(success ? undefined : { code: FORBIDDEN, context: { message } }));
  };
  const run = (nth: number): void => {
    const middleware = middlewares[nth];
    if (!middleware) return allowed();
    ask(middleware, request, response(), (error) => {
      if (error instanceof OriginNotAllowedError) done({ code: FORBIDDEN, context: { name: "ORIGIN_NOT_ALLOWED", error } });
      else if (error) done({ code: BAD_REQUEST, context: { name: "MIDDLEWARE_FAILURE", error } });
      else run(nth + 1);
    });
  };
  run(0);
}

/** Returns a refusal with status 403. `name` tells listeners of `connection_error` why. */
export function forbidden(name: string): Refusal {
  return { code: FORBIDDEN, context: { name } };
}

/** Returns the refusal for a `generateId` that failed. */
export function idGenerationFailure(error: unknown): Refusal {
  return { code: BAD_REQUEST, context: { name: "ID_GENERATION_ERROR", error } };
}

/** Whether a client begins with this request. */
export function isHandshake({ method, _query }: ClientRequest): boolean {
  return method === "GET" && !_query.sid;
}

/** What is said of a refusal by the event `connection_error`. */
export function told(request: IncomingMessage, { code, context }: Refusal): object {
  return { req: request, code, message: MESSAGES[code], context };
}

/** Answers a request that is refused. */
export function refuse(response: ServerResponse, refusal: Refusal): void {
  // A middleware can have begun to answer before it failed.
  if (response.headersSent) return void response.end();
  response.statusCode = refusal.code === FORBIDDEN ? 403 : 400;
  response.setHeader("Content-Type", "application/json");
  response.end(JSON.stringify({ code: refusal.code, message: said(refusal) }));
}

/** The answer to a request for a WebSocket that is refused. */
export function refusedUpgrade(refusal: Refusal): string {
  const text = said(refusal);
  const head = ["HTTP/1.1 400 Bad Request", "Connection: close", "Content-type: text/html"];
  return [...head, `Content-Length: ${Buffer.byteLength(text)}`, "", text].join("\r\n");
}

/** Why a node refuses a request, by its answer; nothing if that is no refusal of Engine.IO's. */
export function refusalOf(request: ClientRequest, answer: string): Refusal | undefined {
  const { transport, sid, EIO } = request._query;
  const contexts = [{ transport }, { sid }, { method: request.method }, {}, {}, { protocol: Number(EIO ?? 3) }];
  const code = MESSAGES.findIndex((message) => answer.includes(message));
  return code === -1 ? undefined : { code, context: contexts[code] ?? {} };
}

/** An answer that does not go out from here. `ended` hears that somebody has given one, and its text. */
export function unsent(request: IncomingMessage, ended: (response: ServerResponse, body: Buffer) => void): ServerResponse {
  const response = new ServerResponse(request);
  const parts: Buffer[] = [];
  const add = (part: unknown): void => {
    if (typeof part === "string" || part instanceof Uint8Array) parts.push(Buffer.from(part));
  };
  response.writeHead = (status: number, ...more: unknown[]) => {
    response.statusCode = status;
    for (const [name, value] of Object.entries(more.at(-1) ?? {})) response.setHeader(name, value as string);
    return response;
  };
  response.write = (part: unknown) => {
    add(part);
    return true;
  };
  response.end = (part?: unknown) => {
    add(part);
    response.emit("finish");
    ended(response, Buffer.concat(parts));
    return response;
  };
  return response;
}

/** Asks one middleware, which may also be an async function. */
function ask(
  middleware: Middleware,
  request: ClientRequest,
  response: ServerResponse,
  next: (error?: unknown) => void,
): void {
  let settled = false;
  const once = (error?: unknown): void => {
    if (settled) return;
    settled = true;
    next(error);
  };
  const failed = (error: unknown): void => {
    // Then it is the fault of somebody who came after.
    if (settled) throw error;
    once(error ?? new Error("a middleware failed"));
  };
  try {
    Promise.resolve(middleware(request, response, once)).catch(failed);
  } catch (error) {
    failed(error);
  }
}

function said({ code, context }: Refusal): string {
  return typeof context.message === "string" && context.message ? context.message : (MESSAGES[code] ?? "");
}
