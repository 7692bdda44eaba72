// Relays packets between three nodes with uneven delays, for which the emulator has no command.
// It takes their cluster addresses, and prints those to advertise. It is a process of its own,
// because the test's busy event loop would add far more delay.
import { createSocket } from "node:dgram";
import { once } from "node:events";

/**
 * One-way delays, by sender and receiver. An event that node 2 stores for node 0 takes much longer
 * to node 1 than a removal does.
 */
const DELAYS_MS = [
  [0, 3, 12],
  [6, 0, 15],
  [4, 80, 0],
];

const nodes = process.argv.slice(2).map((address) => address.split(":"));
const sockets = nodes.map(() => createSocket({ type: "udp4", recvBufferSize: 4 << 20 }));
for (const [to, [host, port]] of nodes.entries()) {
  sockets[to].on("message", (packet, { address }) => {
    const from = nodes.findIndex(([sender]) => sender === address);
    if (from >= 0) setTimeout(() => sockets[from].send(packet, port, host), DELAYS_MS[from][to]);
  });
  await once(sockets[to].bind(0, host), "listening");
  console.log(`${host}:${sockets[to].address().port}`);
}
