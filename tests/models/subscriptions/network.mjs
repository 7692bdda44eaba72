// A slow and unreliable path from one page to the nodes.
import { once } from "node:events";
import net from "node:net";

const ROUND_TRIP_MS = 150;

export class Network {
  #sockets = new Set();
  #downUntil = 0;

  /** Leads each connection to the node that `route` returns, or refuses it if there is none. */
  async listen(defer, route) {
    const server = net.createServer({ noDelay: true }, (client) => {
      const node = performance.now() >= this.#downUntil && route();
      if (!node) return client.destroy();
      const { hostname, port } = new URL(node.url);
      const upstream = net.connect({ host: hostname, port, noDelay: true });
      this.#forward(client, upstream);
      this.#forward(upstream, client);
    });
    defer(() => server.close());
    await once(server.listen(0, "127.0.0.1"), "listening");
    this.url = `http://127.0.0.1:${server.address().port}`;
    return this;
  }

  /** Drops the connections with the data in flight, and refuses new ones for a time. */
  cut(durationMs) {
    this.#downUntil = performance.now() + durationMs;
    for (const socket of this.#sockets) socket.destroy();
  }

  #forward(from, to) {
    this.#sockets.add(from);
    from.on("error", () => {});
    from.on("data", (chunk) => setTimeout(() => to.write(chunk), ROUND_TRIP_MS / 2));
    from.on("close", () => {
      this.#sockets.delete(from);
      setTimeout(() => to.end(), ROUND_TRIP_MS / 2);
    });
  }
}
