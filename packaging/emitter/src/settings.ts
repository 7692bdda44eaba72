/** The settings that `Api` and `Emitter` share. */
import { address, meant, secret } from "./address";

export interface NodeOptions {
  /** The nodes' private listeners, as a list or with commas. Defaults to `TIDINGS_URL`, or `http://127.0.0.1:8081`. */
  url?: string | readonly string[] | undefined;
  /** An API key. Defaults to `TIDINGS_API_KEY`. */
  key?: string | undefined;
}

/** Returns at least one address. Throws a `TypeError` if one is invalid. */
export function readAddresses({ url }: NodeOptions): string[] {
  const list = meant(url?.toString()) || meant(readVariable("TIDINGS_URL")) || "http://127.0.0.1:8081";
  const items = list.split(",").map(meant).filter(Boolean);
  if (items.length === 0) throw new TypeError("the list of Tidings nodes has no address");
  return [...new Set(items.map(address))];
}

export function readKey({ key }: NodeOptions): string {
  return secret(key) || secret(readVariable("TIDINGS_API_KEY"));
}

function readVariable(name: string): string | undefined {
  return globalThis.process?.env?.[name];
}
