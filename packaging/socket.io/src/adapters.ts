import type { Namespace, Server } from "socket.io-stock";
import { LinkAdapter } from "./adapter";
import { Cluster } from "./cluster";
import { inside } from "./internals";
import type { Links } from "./links";

/** Creates the adapters of one server's namespaces, and passes each the messages from the nodes that concern it. */
export class Adapters {
  private readonly cluster: Cluster;

  constructor(
    private readonly server: Server,
    private readonly links: Links,
    requestTimeout?: number,
  ) {
    const namespaces = (): Iterable<string> => inside(server)._nsps.keys();
    // Before the cluster's own listener, which forgets the other servers.
    links.on("primary", () => {
      for (const nsp of namespaces()) this.find(nsp)?.onPrimaryChanged(this.cluster.size > 0);
    });
    links.on("word", (link, { event, action }) => {
      const message = event ?? action;
      if (!message || (event && this.cluster.answerRollCall(event))) return;
      const adapter = this.find(message.nsp);
      if (adapter && event) adapter.receive(event);
      else if (adapter && action) adapter.applyAction(action);
      else if (typeof message.q === "number") link.say({ recipients: { q: message.q, sids: [] } });
    });
    const handle: ConstructorParameters<typeof Cluster>[2] = (message, respond) => {
      const adapter = this.find(message.nsp);
      adapter?.onMessage(message, respond);
      return adapter !== undefined;
    };
    this.cluster = new Cluster(links, namespaces, handle, requestTimeout);
  }

  create(nsp: Namespace): LinkAdapter {
    return new LinkAdapter(nsp, this.links, this.cluster);
  }

  find(nsp: string): LinkAdapter | undefined {
    const adapter = inside(this.server)._nsps.get(nsp)?.adapter;
    return adapter instanceof LinkAdapter ? adapter : undefined;
  }
}
