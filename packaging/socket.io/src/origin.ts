/** Origin checks at the application's port, and the headers that report their result to the node. */
import type { IncomingHttpHeaders, IncomingMessage } from "node:http";
import cors from "cors";
import type { Cors } from "./internals";
import type { Options } from "./options";

/** Header that carries a request's `Origin` to the node, which checks `Origin` itself as if for a direct client. */
const FORWARDED_ORIGIN = "tidings-origin";

/** Header that carries the `OriginCheck` to the node. */
export const ORIGIN_CHECK = "tidings-origin-check";

/**
 * What the application knows about an origin: it is the application's `own`, it is `listed` by the `cors` option, that
 * option allows `any` origin, or there is no such option and it is `unchecked`.
 */
type OriginCheck = "own" | "listed" | "any" | "unchecked";

/** Passed to `next` for an origin that the `cors` option does not allow. */
export class OriginNotAllowedError extends Error {
  constructor(origin: string) {
    super(`the cors option does not allow the origin ${JSON.stringify(origin)}`);
  }
}

const corsResults = new WeakMap<IncomingMessage, OriginCheck>();

/**
 * Returns the middleware for a `cors` option. Besides adding the CORS headers, it rejects other origins, because
 * browsers do not apply CORS to WebSockets. Reading the result from the headers covers every form of the option.
 */
export function enforceCors(option: NonNullable<Options["cors"]>): Cors {
  const addHeaders = cors(option) as Cors;
  const allowsAny = typeof option === "object" && [option.origin].flat().some((it) => it === true || it === "*");
  return (request, response, next: (error?: unknown) => void) => {
    addHeaders(request, response, (error?: unknown) => {
      const origin = browserOrigin(request);
      if (error || origin === undefined) return next(error);
      const allowed = String(response.getHeader("access-control-allow-origin") ?? "");
      if (allowsAny || allowed === "*") {
        // Any page may set request headers here, so a forwarded host proves nothing.
        corsResults.set(request, isOwnPage(request, [request.headers.host]) ? "own" : "any");
      } else if (allowed !== "" && allowed.replace(/\/$/, "") === origin) {
        corsResults.set(request, "listed");
      } else if (isOwnPage(request, requestedHosts(request.headers))) {
        corsResults.set(request, "own");
      } else {
        return next(new OriginNotAllowedError(origin));
      }
      next();
    });
  };
}

/** Returns the headers that replace a request's `Origin` on its way to a node. */
export function originHeaders(request: IncomingMessage): Record<string, string> {
  const { origin } = request.headers;
  if (origin === undefined) return {};
  // The node recognizes some client libraries by such an origin.
  if (browserOrigin(request) === undefined) return { [FORWARDED_ORIGIN]: origin };
  const check = corsResults.get(request) ?? (isOwnPage(request, requestedHosts(request.headers)) ? "own" : "unchecked");
  return { [FORWARDED_ORIGIN]: origin, [ORIGIN_CHECK]: check };
}

/** Returns a request's `Origin`, unless no browser can send it: a WebSocket URL, or an HTTP URL with a path. */
function browserOrigin({ headers: { origin } }: IncomingMessage): string | undefined {
  const [, scheme, path] = /^(http|ws)s?:\/\/(?:[\w.-]+|\[[\da-fA-F:.]+\])(?::\d+)?(\/.*)?$/.exec(origin ?? "") ?? [];
  return (scheme === "ws" || path !== undefined) && !path?.includes("://") ? undefined : origin;
}

/**
 * Returns whether the request comes from a page on one of `hosts`. Forwarding headers need no trusted proxy here: the
 * check only concerns browsers, in which a foreign page cannot set them.
 */
function isOwnPage(request: IncomingMessage, hosts: (string | undefined)[]): boolean {
  const { headers } = request;
  if (headers["sec-fetch-site"] === "same-origin") return true;
  const [, tls, page] = /^http(s?):\/\/(.+)$/.exec(headers.origin?.toLowerCase() ?? "") ?? [];
  // Many proxies do not report TLS, so an HTTPS page may appear to use plain HTTP. The reverse is a foreign page.
  if (page === undefined || (!tls && isOverTls(request))) return false;
  const defaultPort = tls ? /:443$/ : /:80$/;
  return hosts.some((host) => host?.toLowerCase().replace(defaultPort, "") === page.replace(defaultPort, ""));
}

/** Returns the hosts that the client may have addressed: `Host`, and the one that a proxy replaced. */
function requestedHosts(headers: IncomingHttpHeaders): (string | undefined)[] {
  if (headers["sec-fetch-site"] === "cross-site") return [headers.host];
  return [headers.host, firstEntry(headers["x-forwarded-host"]), forwardedParameter(headers, "host")];
}

function isOverTls({ headers, socket }: IncomingMessage): boolean {
  const scheme = firstEntry(headers["x-forwarded-proto"]) ?? forwardedParameter(headers, "proto");
  return scheme === undefined ? "encrypted" in socket : /^(https|wss)$/i.test(scheme);
}

/** Returns a parameter that the outermost proxy put into `Forwarded` (RFC 7239). */
function forwardedParameter(headers: IncomingHttpHeaders, name: string): string | undefined {
  const pairs = firstEntry(headers.forwarded)?.split(";") ?? [];
  const pair = pairs.map((it) => it.trim()).find((it) => it.toLowerCase().startsWith(`${name}=`));
  return pair?.slice(name.length + 1).replaceAll('"', "");
}

function firstEntry(value: string | string[] | undefined): string | undefined {
  return value === undefined ? undefined : String(value).split(",", 1)[0]?.trim();
}
