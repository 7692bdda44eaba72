// Usage: node reconnect.mjs URL CLIENTS TIMEOUT_SECONDS
// Connects clients with default options, each with its own cookie and loopback address. Prints the
// number of connected clients twice: when all have connected, and when all have connected again.
// After the timeout, it prints the number so far.
import { Agent } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { io } from "socket.io-client";

const POLL_MS = 20;
const [url, clients, timeoutSeconds] = process.argv.slice(2);

const sockets = Array.from({ length: Number(clients) }, (_, index) => {
  const localAddress = `127.1.${Math.floor(index / 250)}.${1 + (index % 250)}`;
  // No keep-alive, as by default. With it, xmlhttprequest-ssl hangs if a reused connection is reset.
  const agent = new Agent({ localAddress });
  return io(url, { forceNew: true, agent, extraHeaders: { cookie: `sid=user-${index}` } });
});

/** @returns {Promise<number>} How many clients have made a new connection and still have it. */
async function countNewConnections() {
  const pending = new Set(sockets);
  for (const socket of sockets) socket.once("connect", () => pending.delete(socket));
  const count = () => sockets.filter((socket) => socket.connected && !pending.has(socket)).length;
  const deadline = performance.now() + Number(timeoutSeconds) * 1000;
  while (count() < sockets.length && performance.now() < deadline) await sleep(POLL_MS);
  return count();
}

console.log(await countNewConnections());
console.log(await countNewConnections());
process.exit(0);
