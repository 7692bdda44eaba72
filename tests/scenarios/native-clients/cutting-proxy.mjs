// A WebSocket proxy that cuts a connection at a chosen step.
import { once } from "node:events";
import { createServer } from "node:http";
import { WebSocket, WebSocketServer } from "ws";

export class CuttingProxy {
  /**
   * How to treat the next connection. `cutAt` counts the upgrade as step 0, and then each message in either direction;
   * that message is lost. `beforeSend` can delay or replace the client's messages.
   */
  plan = {};
  isOffline = false;
  /** Whether a plan's cut has happened. */
  hasCut = false;
  /** The node of the current connection. */
  node;
  #ends = [];
  #count = 0;

  static async start(defer, nodes) {
    const [proxy, server] = [new CuttingProxy(), createServer()];
    const upgrades = new WebSocketServer({ noServer: true });
    server.on("upgrade", (request, stream, head) => {
      stream.on("error", () => {});
      if (proxy.isOffline) return stream.destroy();
      const plan = proxy.plan;
      proxy.plan = {};
      proxy.node = nodes[proxy.#count++ % nodes.length];
      proxy.hasCut ||= plan.cutAt === 0;
      if (plan.cutAt === 0) return stream.destroy();
      upgrades.handleUpgrade(request, stream, head, (client) => proxy.#relay(client, request, plan));
    });
    defer(() => (proxy.cut(), server.close()));
    await once(server.listen(0, "127.0.0.1"), "listening");
    proxy.url = `http://127.0.0.1:${server.address().port}`;
    return proxy;
  }

  cut() {
    this.#ends.forEach((end) => end.terminate());
  }

  #relay(client, { url, headers: { accept } }, { cutAt = Infinity, beforeSend = (text) => text }) {
    const upstream = new WebSocket(this.node.url + url, { headers: accept && { accept }, perMessageDeflate: false });
    this.#ends = [client, upstream];
    let step = 0;
    const pass = (text, to) => {
      if (++step < cutAt) return to.send(text, () => {});
      this.hasCut = true;
      // Unlike `terminate`, this still delivers the earlier messages.
      client._socket.end();
      upstream.terminate();
    };
    upstream.on("message", (data) => pass(String(data), client));
    client.on("message", async (data) => pass(await beforeSend(String(data)), upstream));
    upstream.on("error", () => {}).on("close", () => client._socket.end());
    client.on("error", () => {}).on("close", () => upstream.terminate());
  }
}
