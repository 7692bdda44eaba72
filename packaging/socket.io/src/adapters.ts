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
    const forEach = (action: (adapter: LinkAdapter) => void): void => {
      for (const { adapter } of inside(server)._nsps.values()) if (adapter instanceof LinkAdapter) action(adapter);
    };
    // Before the cluster's own listeners, which add this server to the roster and forget the others.
    links.on("subscribe", (link) => forEach(({ subscriptions, memberships }) => subscriptions.resend(link, !memberships.history.isEmpty)));
    links.on("primary", () => forEach((adapter) => adapter.onInterrupted()));
    links.on("failed", () => links.primary ?? forEach(({ subscriptions }) => subscriptions.confirm()));
    links.on("word", (link, { event, action, reset }) => {
      if (reset) return reset.nsp === null ? forEach((adapter) => adapter.resetClients()) : this.find(reset.nsp)?.resetClients();
      const message = event ?? action;
      if (!message) return;
      const adapter = this.find(message.nsp);
      if (adapter && event) adapter.receive(link, event);
      else if (adapter && action) adapter.applyAction(link, action);
      else if (typeof message.q === "number") link.say({ recipients: { q: message.q, sids: [] } });
    });
    const handle: ConstructorParameters<typeof Cluster>[1] = (message, respond) => {
      const adapter = this.find(message.nsp);
      adapter?.onMessage(message, respond);
      return adapter !== undefined;
    };
    this.cluster = new Cluster(links, handle, requestTimeout);
  }

  create(nsp: Namespace): LinkAdapter {
    return new LinkAdapter(nsp, this.links, this.cluster);
  }

  find(nsp: string): LinkAdapter | undefined {
    const adapter = inside(this.server)._nsps.get(nsp)?.adapter;
    return adapter instanceof LinkAdapter ? adapter : undefined;
  }
}
