import { serialize } from "cookie";
import type { ServerOptions } from "socket.io-stock";
import { type OptionName, UNSUPPORTED_REASONS } from "./option-table";

/** The `options` of the link protocol; see docs/link.md. Times are in milliseconds. */
export interface NodeOptions {
  max_payload?: number;
  ping_interval?: number;
  ping_timeout?: number;
  upgrade_timeout?: number;
  connect_timeout?: number;
  body_timeout?: number;
  allow_upgrades?: boolean;
  transports?: string[];
  cookie?: { name: string; attributes: string };
  http_compression?: Compression;
  websocket_compression?: Compression;
}

interface Compression {
  enabled: boolean;
  threshold: number;
}

/** The range of options that a node grants, from its `hello`. */
export interface OptionLimits {
  max_payload: number;
  min_ping_interval: number;
  max_timeout: number;
  transports: string[];
  http_compression: boolean;
  websocket_compression: boolean;
}

/** An application's options in the form that nodes take. */
export interface TranslatedOptions {
  options: NodeOptions;
  /** Warnings about options that no node can apply. */
  warnings: string[];
}

/** Reports that a part of an option has no effect, and why. */
type Ignore = (part: string, reason: string) => void;

/** How one option is sent to a node. */
interface Translation<Field extends keyof NodeOptions> {
  field: Field;
  /** Converts a value that is not `undefined`. Throws if it is invalid. */
  convert(value: unknown, ignore: Ignore): NodeOptions[Field];
  /** Returns what the node does instead, if `value` is outside its limits. */
  describeCap?(value: NonNullable<NodeOptions[Field]>, limits: OptionLimits): string | undefined;
}

type AnyTranslation = { [Field in keyof NodeOptions]-?: Translation<Field> }[keyof NodeOptions];

/** Engine.IO's default for the size from which WebSocket messages are compressed. */
const DEFLATE_THRESHOLD = 1024;

/** Values of the sub-options of `perMessageDeflate` that describe what the node does anyway. */
const DEFLATE_BEHAVIOUR: Readonly<Record<string, unknown>> = {
  serverNoContextTakeover: true,
  clientNoContextTakeover: true,
  serverMaxWindowBits: 15,
  clientMaxWindowBits: 15,
};

const DEFAULT_TRANSPORTS = ["polling", "websocket"];

/** Engine.IO's defaults for the cookie. */
const COOKIE_DEFAULTS = { name: "io", path: "/", httpOnly: true, sameSite: "lax" };

/** Stands in for the `sid`, with one of each kind of its characters. */
const SAMPLE_SID = "aZ0-_";

const TRANSLATIONS: Record<OptionName<"node">, AnyTranslation> = {
  allowUpgrades: { field: "allow_upgrades", convert: Boolean },
  connectTimeout: { field: "connect_timeout", convert: toInteger, describeCap: describeTimeoutCap },
  cookie: { field: "cookie", convert: toCookie },
  httpCompression: {
    field: "http_compression",
    // Engine.IO has no default threshold once the option is given.
    convert: (value, ignore) => toCompression(value, 0, {}, ignore),
    describeCap: ({ enabled }, limits) => describeCompressionCap(enabled, limits.http_compression),
  },
  httpRequestBodyTimeout: { field: "body_timeout", convert: toInteger, describeCap: describeTimeoutCap },
  maxHttpBufferSize: {
    field: "max_payload",
    // The `ws` package takes 0 for no limit.
    convert: (value) => toInteger(value) || Number.MAX_SAFE_INTEGER,
    describeCap: (bytes, { max_payload }) =>
      bytes > max_payload ? `is lowered to ${max_payload} bytes by the node's link.max_payload` : undefined,
  },
  perMessageDeflate: {
    field: "websocket_compression",
    convert: (value, ignore) => toCompression(value, DEFLATE_THRESHOLD, DEFLATE_BEHAVIOUR, ignore),
    describeCap: ({ enabled }, limits) => describeCompressionCap(enabled, limits.websocket_compression),
  },
  pingInterval: {
    field: "ping_interval",
    convert: toInteger,
    describeCap: (time, limits) =>
      time < limits.min_ping_interval
        ? `is raised to ${limits.min_ping_interval} ms by the node's link.min_ping_interval`
        : describeTimeoutCap(time, limits),
  },
  pingTimeout: { field: "ping_timeout", convert: toInteger, describeCap: describeTimeoutCap },
  transports: { field: "transports", convert: toTransports, describeCap: describeTransportCap },
  upgradeTimeout: { field: "upgrade_timeout", convert: toInteger, describeCap: describeTimeoutCap },
};

/** `TRANSLATIONS` as a list. The compiler cannot tie each entry's functions to its own field. */
const ENTRIES = Object.entries(TRANSLATIONS) as [OptionName<"node">, Translation<keyof NodeOptions>][];

/** Translates the options that an application gave. All others are left to the node's settings. */
export function translateOptions(given: Partial<ServerOptions>): TranslatedOptions {
  const options: Record<string, unknown> = {};
  const warnings: string[] = [];
  const ignore: Ignore = (name, reason) => warnings.push(`the option ${name} has no effect: ${reason}`);
  for (const [name, { field, convert }] of ENTRIES) {
    if (given[name] === undefined) continue;
    try {
      const value = convert(given[name], (part, reason) => ignore(`${name}.${part}`, reason));
      if (value !== undefined) options[field] = value;
    } catch (error) {
      ignore(name, (error as Error).message);
    }
  }
  for (const [name, reason] of Object.entries(UNSUPPORTED_REASONS)) {
    if (given[name as OptionName<"unsupported">] !== undefined) ignore(name, reason);
  }
  return { options, warnings };
}

/** Returns a warning for each option that a node changes. A node without `limits` ignores all options. */
export function describeCappedOptions(options: NodeOptions, limits: OptionLimits): string[] {
  return ENTRIES.flatMap(([name, { field, describeCap }]) => {
    const value = options[field];
    if (value === undefined) return [];
    const cap = describeCap?.(value, limits);
    return cap ? [`the option ${name} ${cap}`] : [];
  });
}

/** Also accepts strings, as values from environment variables are. */
function toInteger(value: unknown): number {
  const number = typeof value === "string" && value.trim() !== "" ? Number(value) : value;
  if (typeof number !== "number" || !(number >= 0)) throw new RangeError("it must be a number of at least 0");
  return Math.min(Math.ceil(number), Number.MAX_SAFE_INTEGER);
}

/** Like Engine.IO, also accepts a single name in place of the list. */
function toTransports(value: unknown): string[] {
  return [value].flat().map(String);
}

function toCookie(value: unknown, ignore: Ignore): NodeOptions["cookie"] {
  if (!value) return undefined;
  const { encode, ...cookie } = { ...COOKIE_DEFAULTS, ...(value as { encode?: (value: string) => string }) };
  if (encode && encode(SAMPLE_SID) !== SAMPLE_SID) ignore("encode", "the node sets the plain session id");
  const header = serialize(cookie.name, SAMPLE_SID, cookie);
  return { name: cookie.name, attributes: header.slice(`${cookie.name}=${SAMPLE_SID}`.length) };
}

function toCompression(
  value: unknown,
  defaultThreshold: number,
  behaviour: Readonly<Record<string, unknown>>,
  ignore: Ignore,
): Compression {
  const { threshold = defaultThreshold, ...tuning } = (value instanceof Object ? value : {}) as Record<string, unknown>;
  for (const [part, setting] of Object.entries(tuning)) {
    if (setting !== undefined && setting !== behaviour[part]) {
      ignore(part, "the node compresses each message on its own, with the same parameters for all clients");
    }
  }
  return { enabled: Boolean(value), threshold: toInteger(threshold) };
}

function describeTimeoutCap(time: number, { max_timeout }: OptionLimits): string | undefined {
  return time > max_timeout ? `is lowered to ${max_timeout} ms by the node's link.max_timeout` : undefined;
}

function describeCompressionCap(isEnabled: boolean, isAllowed: boolean): string | undefined {
  return isEnabled && !isAllowed ? "is turned off by the node's link.allow_compression" : undefined;
}

function describeTransportCap(names: string[], limits: OptionLimits): string | undefined {
  // WebTransport needs nothing from the node: `in-process.ts` serves the application's own HTTP/3 server.
  const missing = names.find((name) => DEFAULT_TRANSPORTS.includes(name) && !limits.transports.includes(name));
  return missing && `lists "${missing}", which is turned off by the node's engine.transports`;
}
