import { IncomingMessage, type ServerResponse } from "node:http";
import type { Socket } from "node:net";
import { Stream } from "node:stream";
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

/** Stands for a TCP connection that a node has. It is far smaller than a `net.Socket`. */
class RemoteSocket extends Stream {
  readonly remoteFamily: string;
  readonly readable = false;
  readonly writable = false;
  destroyed = false;

  constructor(
    readonly remoteAddress: string,
    readonly encrypted: boolean,
  ) {
    super();
    this.remoteFamily = remoteAddress.includes(":") ? "IPv6" : "IPv4";
  }

  destroy(): this {
    if (!this.destroyed) process.nextTick(() => this.emit("close", false));
    this.destroyed = true;
    return this;
  }

  // The node has its own settings for these.
  setTimeout(): this {
    return this;
  }

  setNoDelay(): this {
    return this;
  }

  setKeepAlive(): this {
    return this;
  }
}

/** Node's own getter reads only the headers that its parser has counted. */
const HEADERS_DISTINCT: PropertyDescriptor = {
  configurable: true,
  get(this: IncomingMessage) {
    return Object.setPrototypeOf(Object.fromEntries(distinct(this.rawHeaders)), null) as object;
  },
};

/** What a client showed at its first request, as middlewares and handlers expect it. */
export function request(opened: Omit<Opened, "c">): ClientRequest {
  const socket = new RemoteSocket(opened.address, opened.secure);
  const message = new IncomingMessage(socket as unknown as Socket) as ClientRequest;
  const url = opened.url ?? "/";
  message.method = "GET";
  message.url = url;
  message.httpVersion = "1.1";
  message.httpVersionMajor = message.httpVersionMinor = 1;
  message.rawHeaders = (opened.headers ?? []).flat();
  message.headers = headers(message.rawHeaders);
  Object.defineProperty(message, "headersDistinct", HEADERS_DISTINCT);
  message._query = query(url);
  message.complete = true;
  message.push(null);
  return message;
}

/** Aborts the `signal` of a client that has left. A poll's request has ended with its response, and is never aborted. */
export function closeRequest({ socket, _query }: ClientRequest): void {
  if (socket instanceof RemoteSocket && _query.transport !== "polling") socket.destroy();
}

function query(url: string): Record<string, string> {
  return Object.fromEntries(new URLSearchParams(search(url)));
}

/** Headers as Node joins them. */
function headers(raw: string[]): Record<string, string> {
  const all: Record<string, string> = {};
  for (const [name, values] of distinct(raw)) all[name] = values.join(name === "cookie" ? "; " : ", ");
  return all;
}

/** The values of each header, as they came to the application where a node was not to believe them. */
function distinct(raw: string[]): Map<string, string[]> {
  const all = new Map<string, string[]>();
  const held = new Map<string, string[]>();
  for (let at = 0; at < raw.length; at += 2) {
    const key = raw[at].toLowerCase();
    if (OURS.has(key)) continue;
    const [into, called] = key.startsWith(HELD) ? [held, key.slice(HELD.length)] : [all, key];
    into.set(called, [...(into.get(called) ?? []), raw[at + 1]]);
  }
  for (const [name, values] of held) {
    const seen = all.get(name);
    // Each proxy appends to these what it has seen itself.
    all.set(name, seen && name.startsWith("x-forwarded-") ? [...values, ...seen] : (seen ?? values));
  }
  return all;
}
