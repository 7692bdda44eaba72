import { IncomingMessage, type ServerResponse } from "node:http";
import type { Socket } from "node:net";
import { HELD } from "./forwarding";
import { ORIGIN_CHECK } from "./origin";
import type { Opened } from "./words";

/** What the package and a node say to one another in headers. */
const OURS: ReadonlySet<string> = new Set(["tidings-application", "tidings-request", "tidings-server", ORIGIN_CHECK]);

/** A request as Engine.IO hands it on. */
export type ClientRequest = IncomingMessage & { _query: Record<string, string>; res?: ServerResponse };

/** A query string that `URL` would leave unchanged. */
const PLAIN_QUERY = /^\?[\w%&=.+~-]+$/;

/** A request that came here, with what Engine.IO adds to it. */
export function asked(message: IncomingMessage): ClientRequest {
  const request = message as ClientRequest;
  request._query ??= query(message.url ?? "");
  return request;
}

/** What stands behind the path of a request, as it may be sent on. */
export function search(url: string): string {
  const at = url.indexOf("?");
  if (at === -1) return "";
  const text = url.slice(at);
  return PLAIN_QUERY.test(text) ? text : new URL(`http://localhost/${text}`).search;
}

/** What a client showed at its first request, as middlewares and handlers expect it. */
export function request(opened: Omit<Opened, "c">): ClientRequest {
  const socket = {
    remoteAddress: opened.address,
    remoteFamily: opened.address.includes(":") ? "IPv6" : "IPv4",
    encrypted: opened.secure,
    readable: false,
    writable: false,
    destroy: () => undefined,
  };
  const message = new IncomingMessage(socket as unknown as Socket) as ClientRequest;
  const url = opened.url ?? "/";
  message.method = "GET";
  message.url = url;
  message.httpVersion = "1.1";
  message.headers = headers(opened.headers ?? []);
  message.rawHeaders = (opened.headers ?? []).flat();
  message._query = query(url);
  message.push(null);
  return message;
}

function query(url: string): Record<string, string> {
  return Object.fromEntries(new URLSearchParams(search(url)));
}

/** Headers as Node joins them, and as they came to the application where a node was not to believe them. */
function headers(pairs: [string, string][]): Record<string, string> {
  const all: Record<string, string> = {};
  const held: Record<string, string> = {};
  for (const [name, value] of pairs) {
    const key = name.toLowerCase();
    if (OURS.has(key)) continue;
    const [into, called] = key.startsWith(HELD) ? [held, key.slice(HELD.length)] : [all, key];
    const glue = called === "cookie" ? "; " : ", ";
    into[called] = called in into ? into[called] + glue + value : value;
  }
  for (const [name, value] of Object.entries(held)) {
    // Each proxy appends to these what it has seen itself.
    const seen = name.startsWith("x-forwarded-") ? all[name] : undefined;
    all[name] = seen === undefined ? (all[name] ?? value) : `${value}, ${seen}`;
  }
  return all;
}
