import type { ServerOptions } from "socket.io-stock";
import { address, meant, secret } from "./address";

/** Where Tidings is, beside Socket.IO's own options. */
export interface TidingsOptions {
  /**
   * The address of the node's HTTP API, or those of several nodes. `TIDINGS_URL` if it is not given, with
   * commas between several; else `http://127.0.0.1:8081`. A DNS name stands for all of its addresses.
   */
  tidings?: string | string[];
  /** An API key with the scope `backend`. `TIDINGS_API_KEY` if it is not given. */
  key?: string;
  /**
   * Whether clients may also come to the application's own port, if the server is attached to one. True if it
   * is not given.
   */
  proxy?: boolean;
  /**
   * The proxies in front of the application's own port, which say by `X-Forwarded-For` whom they pass on: their
   * addresses or networks, also by Express's names, or true if nobody else can reach the port. Those that the
   * node trusts if it is not given.
   */
  trustProxy?: boolean | string | string[];
  /**
   * Whether clients stay connected while the application is restarted, or go on with another of its processes. For
   * applications that keep what they know of clients in `socket.data`, rooms or a database. False if it is not
   * given: clients are disconnected and connect again, as with Socket.IO.
   */
  survive?: boolean;
  /**
   * What the server belongs to: servers of the same name share their clients, also those of other processes. If it
   * is not given, the first server of each process belongs to one application, and others are told apart by `path`.
   */
  application?: string;
  /** The authorities by which nodes are known at `https://`, as PEM. Those that Node knows if it is not given. */
  ca?: string | Buffer | (string | Buffer)[];
}

/** All options of a server. */
export type Options = Partial<ServerOptions> & TidingsOptions;

/** The nodes that options name. Throws the reason if one is no address. */
export function nodes({ tidings }: Options): string[] {
  const variable = meant(process.env.TIDINGS_URL);
  const text = () => meant(tidings as string) || variable || "http://127.0.0.1:8081";
  const list = Array.isArray(tidings) ? tidings : text().split(",");
  const urls = list.map(meant).filter((url) => url !== "").map(address);
  if (!tidings && variable && !variable.includes("://")) {
    // Other programs that read it may not guess.
    process.emitWarning(`TIDINGS_URL has no http:// and is read as ${urls.join(",")}`);
  }
  return urls;
}

/** The key that options name. */
export function key(options: Options): string {
  return secret(options.key) || secret(process.env.TIDINGS_API_KEY);
}

/** How long Socket.IO's clients tolerate a server that is too busy to send a ping, in milliseconds. */
export function busyTimeout({ pingInterval = 25_000, pingTimeout = 20_000 }: Partial<ServerOptions>): number {
  const MAX_TIMEOUT_MS = 3_600_000;
  return Math.min(Math.ceil(Number(pingInterval) + Number(pingTimeout)) || 0, MAX_TIMEOUT_MS);
}
