/** Interprets network errors and unexpected responses. */

/** The fields that Node.js and Bun add to a network error. */
interface NetworkError {
  message?: string;
  code?: string;
  syscall?: string;
  cause?: NetworkError;
  /** One error for each address of a host name. */
  errors?: NetworkError[];
  /** The bytes that `node:http` or `fetch` could not parse. */
  rawPacket?: Uint8Array;
  data?: string;
}

const CONNECT_ERROR_CODE =
  /^(ECONNREFUSED|ENOTFOUND|UND_ERR_CONNECT_TIMEOUT|ConnectionRefused|FailedToOpenSocket)$|CERT|UNABLE_TO_VERIFY|WRONG_VERSION/;
const TLS_ALERT = "\x15\x03";

function rootCause(error: unknown): NetworkError {
  const outer = Object(error) as NetworkError;
  const cause = outer.cause ?? outer;
  return cause.errors?.[0] ?? cause;
}

/** Returns whether the request was certainly not sent. */
export function isConnectError(error: unknown): boolean {
  const { code = "", syscall } = rootCause(error);
  return syscall === "connect" || syscall === "getaddrinfo" || CONNECT_ERROR_CODE.test(code);
}

export function describeNetworkError(error: unknown): string {
  const { message = String(error), rawPacket, data } = rootCause(error);
  if (message.includes("wrong version number")) return "the listener does not use TLS: use http://";
  return String(rawPacket ?? data).startsWith(TLS_ALERT) ? "the listener requires TLS: use https://" : message;
}

export function keyHint(status: number, key: string): string {
  if (status === 401 && !key) return "set TIDINGS_API_KEY, or pass `key`";
  return status === 401 && /^["']/.test(key) ? "remove the quotes around the API key" : "";
}

export function addressHint(address: string): string {
  return `is ${address} its private listener, by default at port 8081?`;
}
