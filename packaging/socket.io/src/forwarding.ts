import type { IncomingHttpHeaders } from "node:http";
import { BlockList, isIP } from "node:net";
import type { Hello } from "./words";

/**
 * Before the name of a header that the node must not believe, or not judge. The application sees it by its own
 * name again.
 */
export const HELD = "tidings-";

/** Headers of one connection, not of what is asked (RFC 9110, 7.6.1). */
const OF_CONNECTION: readonly string[] = [
  "connection",
  "keep-alive",
  "proxy-authenticate",
  "proxy-authorization",
  "proxy-connection",
  "te",
  "trailer",
  "transfer-encoding",
  "upgrade",
];

/** Headers in which proxies name the client, if a node is not told of one. */
const USUAL: readonly string[] = ["forwarded", "x-forwarded-for", "x-real-ip"];

/** Whoever asks the application: a client, or a proxy in front. */
export interface Peer {
  /** Its address; none if it came by a socket that is a file, as only this machine can. */
  address: string | undefined;
  secure: boolean;
}

/** Who is believed about where clients come from. */
export type Trusts = (peer: Peer) => boolean;

/** Networks that Express has names for. */
const NAMED: Readonly<Record<string, readonly string[]>> = {
  linklocal: ["169.254.0.0/16", "fe80::/10"],
  loopback: ["127.0.0.0/8", "::1"],
  uniquelocal: ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7"],
};

/** The proxies that an option or a node names. Throws if it is not understood. */
export function trusts(named: boolean | string | readonly string[]): Trusts {
  if (typeof named === "boolean") return () => named;
  const proxies = new BlockList();
  const list = Array.isArray(named) ? (named as string[]) : String(named).split(",");
  for (const network of list.flatMap((name) => NAMED[name.trim()] ?? name.trim())) {
    const [address = "", bits] = network.split("/");
    const family = isIP(address) === 6 ? "ipv6" : "ipv4";
    try {
      if (bits === undefined) proxies.addAddress(address, family);
      else proxies.addSubnet(address, Number(bits), family);
    } catch {
      throw new TypeError(`trustProxy: ${JSON.stringify(network)} is neither an address nor a network`);
    }
  }
  // A check is expensive, and behind a proxy most requests come from the same address.
  let last = { address: "", isTrusted: false };
  return ({ address }) => {
    if (address === undefined) return true;
    if (address !== last.address) last = { address, isTrusted: proxies.check(address, isIP(address) === 6 ? "ipv6" : "ipv4") };
    return last.isTrusted;
  };
}

/** The proxies that nodes trust, by what they said of themselves. */
const trusted = new WeakMap<Hello["public"], Trusts>();

/** The proxies that a node trusts. */
export function trustsOf(node: Hello["public"]): Trusts {
  const known = trusted.get(node) ?? trusts(node.trusted_proxies);
  trusted.set(node, known);
  return known;
}

/**
 * The headers with which a request goes on to a node, which believes what they say of the client. So that is what
 * a trusted proxy says, or what is seen here; what others claim is held.
 */
export function onward(
  headers: IncomingHttpHeaders,
  peer: Peer,
  node: Hello["public"],
  isTrusted: boolean,
): IncomingHttpHeaders {
  const { address } = peer;
  const scheme = peer.secure ? "https" : "http";
  const header = node.client_ip_header;
  const naming = header === "auto" ? USUAL : [header];
  const isBelieved = (name: string): boolean => USUAL.includes(name) || name === "x-forwarded-proto" || name === header;
  const passed: IncomingHttpHeaders = {};
  const dropped = list(headers.connection);
  for (const name of Object.keys(headers)) {
    if (OF_CONNECTION.includes(name) || dropped.includes(name) || name === "origin" || name.startsWith(HELD)) continue;
    passed[!isTrusted && isBelieved(name) ? HELD + name : name] = headers[name];
  }
  if (address !== undefined && !naming.some((name) => name in passed)) {
    if (header === "forwarded") {
      passed.forwarded = `for=${isIP(address) === 6 ? `"[${address}]"` : address};proto=${scheme}`;
    } else {
      passed[header === "auto" ? "x-forwarded-for" : header] = address;
    }
  }
  const saysScheme = "x-forwarded-proto" in passed || ("forwarded" in passed && naming.includes("forwarded"));
  if (!saysScheme) passed["x-forwarded-proto"] = scheme;
  return passed;
}

/** An address without what only this machine makes of it. */
export function plain(address: string): string {
  return address.replace(/^::ffff:(?=\d+\.)/i, "").replace(/%.*$/, "");
}

function list(value: string | string[] | undefined): string[] {
  return String(value ?? "")
    .toLowerCase()
    .split(",")
    .map((part) => part.trim())
    .filter((part) => part !== "");
}
