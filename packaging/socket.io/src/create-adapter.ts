import { setImmediate } from "node:timers/promises";
import type { Adapter } from "socket.io-adapter";
import type { Namespace, Server } from "socket.io-stock";
import { Adapters } from "./adapters";
import { addExitHook, removeExitHook } from "./drain";
import { Links } from "./links";
import { busyTimeout, key, nodes, type TidingsOptions } from "./options";
import { LostEventsError } from "./unconfirmed-emits";
import { ADAPTER_PATH } from "./words";

/** Options of `createAdapter`. */
export interface AdapterOptions extends Pick<TidingsOptions, "tidings" | "key" | "ca"> {
  /** Servers with the same application name share their rooms. By default, all servers on the same nodes do. */
  application?: string;
  /** Milliseconds to wait for other servers in `fetchSockets` and `serverSideEmit`. Defaults to 5000. */
  requestsTimeout?: number;
}

/** What `io.adapter()` and the option `adapter` accept. The namespace's type belongs to the application's Socket.IO. */
// eslint-disable-next-line @typescript-eslint/no-explicit-any
export type AdapterFactory = (nsp: any) => Adapter;

const factories = new WeakSet<object>();

/**
 * Returns an adapter for an unmodified Socket.IO server. The clients stay in the process, and Tidings carries broadcasts
 * and requests between the processes.
 */
export function createAdapter(options: AdapterOptions = {}): AdapterFactory {
  if ("duplicate" in options) {
    throw new TypeError("createAdapter takes no Redis clients; call it without arguments, or with { tidings, key }");
  }
  const urls = nodes(options);
  const servers = new WeakMap<Server, (nsp: Namespace) => Adapter>();
  // Socket.IO calls this with `new`, which an arrow function does not allow.
  function factory(nsp: Namespace): Adapter {
    const server = nsp.server as unknown as Server;
    const create = servers.get(server) ?? linkServer(server, urls, options);
    servers.set(server, create);
    return create(nsp);
  }
  factories.add(factory);
  return factory;
}

/** Returns whether a value came from `createAdapter`. */
export function isTidingsAdapter(value: unknown): boolean {
  return typeof value === "function" && factories.has(value);
}

/** Links a server to the nodes until it is closed, and returns the function that creates its adapters. */
function linkServer(server: Server, urls: string[], options: AdapterOptions): (nsp: Namespace) => Adapter {
  // The method came with 4.4. Version 4.0 fails at the first broadcast, and 4.1 loses binary events.
  if (!Reflect.has(server, "attachApp")) throw new Error("createAdapter needs Socket.IO 4.4 or later; upgrade socket.io");
  const role = { path: ADAPTER_PATH, survive: false, delivers: false, timeout: busyTimeout(server._opts ?? {}) };
  const links = new Links(urls, key(options), role, options.application ?? "", options.ca);
  const adapters = new Adapters(server, links, options.requestsTimeout);
  const reported = new Set<string>();
  const report = (error: Error, subject = "not linked to Tidings"): void => {
    if (reported.has(error.message)) return;
    if (!(error instanceof LostEventsError)) reported.add(error.message);
    const adapter = adapters.find("/");
    if (adapter && adapter.listenerCount("error") > 0) adapter.emit("error", error);
    else process.emitWarning(`${subject}: ${error.message}`, { code: "TIDINGS_LINK" });
  };
  // The application has no client that it could close, so the link must not outlive the HTTP server. The first
  // attempt keeps the process alive, which may wait for it before it listens.
  const releaseIfAttached = (): void => server.engine && links.release();
  links.on("failed", (error) => {
    releaseIfAttached();
    report(error);
  });
  links.on("dropped", (error) => report(error, "Tidings"));
  links.on("up", async (link) => {
    reported.clear();
    await link.barrier();
    releaseIfAttached();
    if (link.node) adapters.find("/")?.emit("linked", link.url);
  });
  const flush = (): void => links.flushBeforeExit();
  addExitHook(flush);
  links.open();
  return (nsp) => {
    const adapter = adapters.create(nsp);
    // `io.close()` closes every adapter, and this one first. Other namespaces can also be closed one by one.
    if (nsp.name !== "/") return adapter;
    const closeNamespace = adapter.close.bind(adapter);
    adapter.close = async () => {
      // The `disconnect` handlers of the other namespaces run meanwhile.
      await setImmediate();
      await closeNamespace();
      removeExitHook(flush);
      await links.close();
    };
    return adapter;
  };
}
