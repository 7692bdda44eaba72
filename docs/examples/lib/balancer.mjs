// A stand-in for your load balancer. Nodes need no sticky sessions.
import { once } from "node:events";
import { connect, createServer } from "node:net";
import { pipeline } from "node:stream";
import { isRunning } from "./nodes.mjs";

/** @typedef {import("./nodes.mjs").Node} Node */

/**
 * Forwards each TCP connection to the running node that has the fewest.
 * @param {Node[]} nodes
 * @returns {Promise<{ url: string, busiestNode: () => Node }>}
 */
export async function startBalancer(nodes) {
  const targets = nodes.map((node) => ({ node, connections: 0 }));
  const running = () => targets.filter(({ node }) => isRunning(node));
  const server = createServer({ noDelay: true }, (client) => {
    const [target] = running().sort((a, b) => a.connections - b.connections);
    if (!target) return client.destroy();
    const [host, port] = target.node.addresses.public.split(":");
    const upstream = connect({ host, port: Number(port), noDelay: true });
    target.connections++;
    pipeline(client, upstream, client, () => target.connections--);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  return {
    url: `http://127.0.0.1:${server.address().port}`,
    busiestNode: () => running().sort((a, b) => b.connections - a.connections)[0].node,
  };
}
