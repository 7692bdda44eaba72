// Puts delay between the nodes. Both networks return the addresses that the nodes must advertise.
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { spawnChild } from "./node.mjs";

const RELAY = fileURLToPath(new URL("relay.mjs", import.meta.url));

export function startEvenNetwork(defer, nodes, emulator, rttMs) {
  const { stdin, stdout } = start(defer, emulator, ["1"]);
  for (const { host, addresses } of nodes) stdin.write(`add ${host} ${addresses.cluster} ${host}:0\n`);
  stdin.write(`shape ${rttMs} 0 0\n`);
  return readLines(stdout, nodes.length);
}

export function startUnevenNetwork(defer, nodes) {
  const { stdout } = start(defer, process.execPath, [RELAY, ...nodes.map(({ addresses }) => addresses.cluster)]);
  return readLines(stdout, nodes.length);
}

function start(defer, program, args) {
  const child = spawnChild(program, args, { stdio: ["pipe", "pipe", "inherit"] });
  defer(() => child.kill());
  return child;
}

async function readLines(stream, count) {
  const lines = [];
  for await (const line of createInterface(stream)) if (lines.push(line) === count) return lines;
  throw new Error("the network emulator exited");
}
