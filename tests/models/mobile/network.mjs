// Controls emulator.py. Each link has its own address, at which its phone reaches the node.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { networkInterfaces } from "node:os";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { spawnChild } from "../../clients/lib/node.mjs";

const EMULATOR = fileURLToPath(new URL("emulator.py", import.meta.url));
const DEVICE = "mobile";
export const NODE_HOST = "198.18.0.1";

export class Network {
  #emulator;
  #replies;
  #linkCount = 0;

  async start() {
    assert.deepEqual(Object.keys(networkInterfaces()), ["lo"], "run this test with tests/isolate");
    this.#emulator = spawnChild("python3", [EMULATOR, DEVICE], { stdio: ["pipe", "pipe", "inherit"] });
    this.#replies = createInterface(this.#emulator.stdout)[Symbol.asyncIterator]();
    await this.#readReply();
    const commands = [
      `address add ${NODE_HOST}/32 dev ${DEVICE}`,
      `link set ${DEVICE} txqueuelen 10000 up`,
      `route add 198.19.0.0/16 dev ${DEVICE} congctl cubic`,
    ];
    execFileSync("ip", ["-batch", "-"], { input: commands.join("\n") });
    return this;
  }

  async addLink(node, settings) {
    const number = ++this.#linkCount;
    const address = `198.19.${number >> 8}.${number & 255}`;
    const nodePort = Number(new URL(node.url).port);
    const send = (action, fields) => {
      this.#emulator.stdin.write(`${JSON.stringify({ action, address, ...fields })}\n`);
      return this.#readReply();
    };
    await send("add", { ...settings, nodePort });
    return {
      url: `http://${address}:${nodePort}`,
      setUp: (isUp) => send(isUp ? "up" : "down"),
      /** Drops all further packets of the existing connections. Neither end is notified. */
      forgetConnections: () => send("forget"),
      /** Returns the size of all IP packets that have reached the phone. */
      downloadedBytes: async () => Number(await send("count")),
    };
  }

  async #readReply() {
    const { done, value } = await this.#replies.next();
    assert.ok(!done, "the link emulator exited");
    return value;
  }
}
