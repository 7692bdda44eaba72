// A node's file system, which can be slow, fill up and be damaged.
import { execFileSync } from "node:child_process";
import fs from "node:fs";
import { fileURLToPath } from "node:url";

export const SLOW_SYNC_LIBRARY = "/run/slow_sync.so";

export function buildSlowSyncLibrary() {
  const source = fileURLToPath(new URL("slow_sync.c", import.meta.url));
  execFileSync("cc", ["-shared", "-fPIC", "-o", SLOW_SYNC_LIBRARY, source, "-ldl"]);
}

export class Disk {
  constructor(mountPoint) {
    fs.mkdirSync(mountPoint);
    execFileSync("mount", ["-t", "tmpfs", "-o", "size=160m,mode=755", "tmpfs", mountPoint]);
    this.mountPoint = mountPoint;
    this.dataDir = `${mountPoint}/data`;
    this.syncDelayFile = `${mountPoint}.sync-delay`;
    this.setSyncDelay(0);
  }

  setSyncDelay(delayMs) {
    fs.writeFileSync(`${this.syncDelayFile}.new`, `${delayMs}\n`);
    fs.renameSync(`${this.syncDelayFile}.new`, this.syncDelayFile);
  }

  /** The journal's segment to which the node appends. */
  get journal() {
    const dir = `${this.dataDir}/store/history`;
    const segments = fs.readdirSync(dir).filter((name) => /^\d/.test(name));
    return `${dir}/${segments.sort().at(-1)}`;
  }

  async fill(freeBytes) {
    const { bavail, bsize } = fs.statfsSync(this.mountPoint);
    const filler = Buffer.alloc(bavail * bsize - freeBytes);
    try {
      await fs.promises.writeFile(`${this.mountPoint}/filler`, filler);
    } catch (error) {
      // The node writes too.
      if (error.code !== "ENOSPC") throw error;
    }
  }

  free() {
    fs.rmSync(`${this.mountPoint}/filler`);
  }

  erase() {
    fs.rmSync(this.dataDir, { recursive: true });
  }

  /** Returns a function that drops what is appended to the journal from now on. */
  markJournal() {
    const { journal } = this;
    const { size } = fs.statSync(journal);
    return () => fs.truncateSync(journal, size);
  }

  /** Damages the journal in one of the ways of `DAMAGE`, where it holds these payloads. */
  damageJournal(kind, payloads) {
    const bytes = fs.readFileSync(this.journal);
    const offsets = payloads.map((it) => bytes.lastIndexOf(it)).filter((offset) => offset >= 0);
    if (offsets.length === 0) offsets.push(bytes.length >> 1);
    fs.writeFileSync(this.journal, DAMAGE[kind](bytes, offsets));
  }
}

export const DAMAGE = {
  "flipped bits"(bytes, offsets) {
    for (const offset of offsets) bytes[offset] ^= 4;
    return bytes;
  },
  "a zeroed block": (bytes, [at]) => bytes.fill(0, at, Math.min(at + 4096, bytes.length)),
  "a missing end": (bytes, [at]) => bytes.subarray(0, at),
};
