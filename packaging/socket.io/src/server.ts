import type { Server as HttpServer } from "node:http";
import type { Server as HttpsServer } from "node:https";
import type { Http2SecureServer, Http2Server } from "node:http2";
import { type DefaultEventsMap, type Namespace, Server as SocketServer, type ServerOptions } from "socket.io-stock";
import type { LinkAdapter } from "./adapter";
import { Adapters } from "./adapters";
import type { ForeignEngine } from "./bound-engine";
import { Connection } from "./connection";
import { isTidingsAdapter } from "./create-adapter";
import { Engine } from "./engine";
import { inside, type InsideServer } from "./internals";
import type { Link } from "./link";
import { Links } from "./links";
import { busyTimeout, key, nodes, type Options } from "./options";
import { adopt, Keeper } from "./sockets";
import type { FromNode } from "./words";

type AnyHttpServer = HttpServer | HttpsServer | Http2SecureServer | Http2Server;
/** What Socket.IO takes for a map of events; it does not export that. */
// eslint-disable-next-line @typescript-eslint/no-explicit-any
type Events = Record<string, any>;

/** Longer than any client waits: nodes close those that ask for nothing. */
const NEVER = 2 ** 31 - 1;

/** Namespaces whose handlers are looked for. */
const known = new WeakSet<Namespace>();

/**
 * Servers that were made for a port which is still to come, or never does: frameworks make such in processes that only
 * send, and listen for clients there, too.
 */
const portless = new WeakSet<object>();

/** Servers that were attached to an application of uWebSockets.js. */
const withApp = new WeakSet<object>();

/** Engines of servers. One is needed while Socket.IO's constructor still runs. */
const engines = new WeakMap<object, Engine>();
const adaptersByEngine = new WeakMap<Engine, Adapters>();

/**
 * Socket.IO's server. Its clients are connected to Tidings, which also sends what goes to rooms; several
 * servers share them without anything beside them.
 */
export class Server<
  ListenEvents extends Events = DefaultEventsMap,
  EmitEvents extends Events = ListenEvents,
  ServerSideEvents extends Events = DefaultEventsMap,
  // As Socket.IO has it.
  // eslint-disable-next-line @typescript-eslint/no-explicit-any
  SocketData = any,
> extends SocketServer<ListenEvents, EmitEvents, ServerSideEvents, SocketData> {
  constructor(options?: Options);
  constructor(server?: AnyHttpServer | number, options?: Options);
  constructor(server?: AnyHttpServer | number | Options, options: Options = {}) {
    // As Socket.IO has it: null stands for a server that is attached later.
    const isServer = !(server instanceof Object) || "listen" in server;
    const own = isServer ? options : server;
    super(isServer ? (server as HttpServer | number | undefined) : undefined, {
      ...own,
      adapter: own.adapter ?? (adapter as unknown as Options["adapter"]),
    });
    if (isServer && (server ?? undefined) === undefined && arguments.length > 0) portless.add(this);
    start(this as unknown as SocketServer);
  }

  override attach(server: AnyHttpServer | number, options?: Partial<ServerOptions>): this {
    if (!(server instanceof Object)) engineOf(this as unknown as SocketServer).links.part();
    return super.attach(server, options);
  }

  /** Serves the clients of uWebSockets.js in this process. Its rooms replace the adapter's, so nodes send none. */
  override attachApp(app: unknown, options?: Partial<ServerOptions>): void {
    engineOf(this as unknown as SocketServer).links.withhold();
    withApp.add(this);
    super.attachApp(app, options);
  }

  /** Serves the clients of the application's own Engine.IO server in this process. */
  override bind(foreign: Parameters<SocketServer["bind"]>[0]): this {
    const server = this as unknown as SocketServer;
    const engine = engineOf(server);
    const space = inside(server);
    const feature = withApp.has(this) ? "io.attachApp()" : "io.bind()";
    if (foreign !== engine) engine.bind(foreign as ForeignEngine, feature, (client) => accept(space, client));
    space.engine = foreign as ForeignEngine;
    return this;
  }

  /**
   * Ends the server. What clients have said is dealt with before, so that no other server hears it again. Completes
   * when the last events have left this process.
   */
  override async close(done?: (error?: Error) => void): Promise<void> {
    await new Promise((resolve) => setImmediate(resolve));
    let error: Error | undefined;
    await super.close((it) => (error = it));
    const engine = engineOf(this as unknown as SocketServer);
    // Socket.IO closes only the engine that was bound last.
    if (inside(this as unknown as SocketServer).engine !== engine) engine.close();
    await engine.drained;
    done?.(error);
  }
}

function adapter(nsp: Namespace): LinkAdapter {
  adopt(nsp);
  return (adaptersByEngine.get(engineOf(nsp.server as unknown as SocketServer)) as Adapters).create(nsp);
}

/** The engine of a server, made when it is needed first. */
function engineOf(server: SocketServer): Engine {
  let engine = engines.get(server);
  if (!engine) {
    const options = server._opts as Options;
    const survive = options.survive === true;
    // With `survive`, clients must get broadcasts also while they have no server.
    const delivers = Boolean(options.connectionStateRecovery) && !survive;
    const part = { path: server.path(), survive, delivers, timeout: busyTimeout(options) };
    const links = new Links(nodes(options), key(options), part, options.application, options.ca);
    engine = new Engine(links, options);
    engines.set(server, engine);
    const adapters = new Adapters(server, links);
    adaptersByEngine.set(engine, adapters);
    listen(engine, adapters);
  }
  return engine;
}

/** Takes clients from the nodes, whether or not there is an HTTP server. */
function start(server: SocketServer): void {
  const engine = engineOf(server);
  const space: InsideServer = inside(server);
  if (space.eio !== engine) engine.on("connection", (client: object) => accept(space, client));
  space.engine = space.eio = engine;
  engine.start();
}

/** Hands a client of either kind to Socket.IO. */
function accept(space: InsideServer, client: object): void {
  const timeout = space._connectTimeout;
  // A node's client may use only namespaces that this server does not have.
  if (client instanceof Connection) space._connectTimeout = NEVER;
  space.onconnection(client);
  space._connectTimeout = timeout;
}

/** Applies the room changes that nodes make, and stores `socket.data` after a client's packets. */
function listen(engine: Engine, adapters: Adapters): void {
  const keeper = new Keeper();
  engine.links.on("word", (link: Link, word: FromNode) => {
    const about = word.join ?? word.leave;
    if (about) {
      const socket = engine.find(link, about.c)?.sockets.get(about.nsp);
      if (socket) adapters.find(about.nsp)?.applyRoomChange(socket.id, about.rooms, word.join !== undefined);
    } else {
      const client = word.packet ?? word.connect;
      const connection = client && engine.find(link, client.c);
      if (connection) keeper.touch(connection);
    }
  });
}

/** Without an HTTP server, one takes clients once somebody waits for them: a process may also only send. */
function awaited(nsp: Namespace, links: Links): void {
  if (known.has(nsp)) return;
  known.add(nsp);
  const isHandler = (event: string | symbol): boolean => event === "connection" || event === "connect";
  const take = (): void => {
    if (!portless.has(nsp.server)) links.take();
  };
  if (nsp.eventNames().some(isHandler)) take();
  // The others come to these. Socket.IO's emitters do not tell of new listeners.
  for (const name of ["on", "addListener", "prependListener"] as const) {
    const add = nsp[name] as (...args: unknown[]) => Namespace;
    const watching = (event: string | symbol, ...args: unknown[]): Namespace => {
      if (isHandler(event)) take();
      return add.call(nsp, event, ...args);
    };
    Object.defineProperty(nsp, name, { value: watching, configurable: true, writable: true });
  }
}

// Each namespace comes by here. The method has many types, which stay as they are.
Object.defineProperty(Server.prototype, "of", {
  value(this: SocketServer, ...named: Parameters<SocketServer["of"]>): Namespace {
    const nsp = SocketServer.prototype.of.apply(this, named) as unknown as Namespace;
    awaited(nsp, engineOf(this).links);
    return nsp;
  },
});

// Socket.IO's constructor also calls this, before there is an engine, with its default if the option is not given.
Object.defineProperty(Server.prototype, "connectTimeout", {
  value(this: SocketServer, ms?: number): unknown {
    if (ms !== undefined) engines.get(this)?.setConnectTimeout(ms);
    return SocketServer.prototype.connectTimeout.call(this, ms);
  },
  writable: true,
  configurable: true,
});

// Both the option and the method come by here.
Object.defineProperty(Server.prototype, "adapter", {
  value(this: SocketServer, ...given: unknown[]): unknown {
    // This server has that adapter built in.
    if (isTidingsAdapter(given[0])) return this.adapter() ? this : this.adapter(adapter as never);
    if (given.length > 0 && given[0] !== adapter) {
      process.emitWarning("an adapter was given: its rooms are not those of Tidings, which needs none");
    }
    return Reflect.apply(SocketServer.prototype.adapter, this, given);
  },
  writable: true,
  configurable: true,
});

// Socket.IO makes its engine here; the method is private, so it is replaced where types do not look.
Object.defineProperty(Server.prototype, "initEngine", {
  value(this: SocketServer, httpServer: HttpServer, options: Options): void {
    const engine = engineOf(this);
    const space: InsideServer = inside(this);
    engine.attach(httpServer, options);
    // What is served from the application comes first.
    if (space._serveClient) space.attachServe(httpServer);
    space.httpServer = httpServer;
    start(this);
  },
});
