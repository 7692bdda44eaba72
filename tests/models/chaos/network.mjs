// The network between the nodes, emulated by `tidings-network`.
import { spawn } from "node:child_process";
import { log, sleep } from "./support.mjs";

// These span the supported networks.
const ROUND_TRIPS_MS = [0, 10, 30, 80, 100];
const LOSS_PERCENTAGES = [0, 0, 0.5, 1, 2];
const BANDWIDTHS_MBIT = [20, 20, 100, 1000];

export class Network {
  #process;

  constructor(emulator, seed) {
    this.#process = spawn(emulator, [seed], { stdio: ["pipe", "ignore", "inherit"] });
    this.#process.on("exit", (code, signal) => {
      throw new Error(`the network emulator exited with ${signal ?? code}`);
    });
  }

  add(machine) {
    this.#send("add", machine, machine.clusterAddress, machine.addresses[0]);
    this.setAddresses(machine, machine.addresses);
  }

  /** Changes the addresses at which a machine is reached. Its node does not notice. */
  setAddresses(machine, addresses) {
    this.#send("addresses", machine, ...addresses);
  }

  /** Gives all links a random delay, loss and bandwidth. */
  drawProfile(random) {
    const rttMs = random.pick(ROUND_TRIPS_MS);
    const lossPercentage = random.pick(LOSS_PERCENTAGES);
    const mbit = random.pick(BANDWIDTHS_MBIT);
    log(`  the network has ${rttMs} ms, ${lossPercentage} % loss and ${mbit} Mbit/s`);
    this.#send("shape", rttMs, lossPercentage / 100, mbit);
  }

  /** Drops all packets between a machine and the others for a time. */
  async disconnect(machine, durationMs) {
    this.#send("disconnect", machine);
    await sleep(durationMs);
    this.#send("reconnect", machine);
  }

  #send(...words) {
    this.#process.stdin.write(`${words.join(" ")}\n`);
  }
}
