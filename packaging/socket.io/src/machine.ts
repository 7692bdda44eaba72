import { readFile } from "node:fs/promises";

/** What such a key looks like: nothing else is read out to whoever listens at a port. */
const KEY = /^tk_machine_[0-9A-Za-z]{32}$/;

/** Names and addresses of this machine. */
const HERE = /^(localhost|127(\.\d+){3}|\[::1\])$/;

/**
 * The key of a node on this machine, which writes one into a file for its user and group, and names that file when
 * it is asked without a key. Nothing if it names none. Throws the reason if it cannot be read.
 */
export async function machineKey(node: string, file: string | string[] | undefined): Promise<string | undefined> {
  if (typeof file !== "string" || !HERE.test(new URL(node).hostname)) return undefined;
  if (!/^file:\/\/\/.*\/link\.key$/.test(file)) return undefined;
  const url = new URL(file);
  const text = await readFile(url, "utf8").catch((error: NodeJS.ErrnoException) => {
    const group = "add this process's user to the node's group (`usermod -aG tidings USER`)";
    throw new Error(`the node's key ${url.pathname} cannot be read (${error.code}): ${group}`);
  });
  return KEY.test(text) ? text : undefined;
}
