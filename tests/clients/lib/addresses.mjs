// Loopback addresses for servers that need fixed ports.
import { once } from "node:events";
import net from "node:net";
import { until } from "./check.mjs";

export const PORTS = { public: 17380, private: 17381, redis: 17382, pubsub: 17383, cluster: 17384 };
const LISTEN_TIMEOUT_MS = 30_000;

let hostCount = 0;

/** Returns a loopback address that nothing else uses, so that a server keeps its ports across a restart. */
export const newHost = () => `127.${1 + ((process.pid >> 8) % 250)}.${process.pid & 255}.${1 + (hostCount++ % 254)}`;

export function untilListening(host, port) {
  const connects = (socket) => once(socket, "connect").then(() => socket.destroy(), () => false);
  return until(`${host}:${port} listens`, () => connects(net.connect(port, host)), LISTEN_TIMEOUT_MS);
}
