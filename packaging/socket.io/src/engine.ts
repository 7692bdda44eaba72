import { EventEmitter } from "node:events";
import type { IncomingMessage, OutgoingHttpHeaders, Server as HttpServer, ServerResponse } from "node:http";
import type { Duplex } from "node:stream";
import { Server as EngineIoServer, type Socket as EngineIoSocket } from "engine.io";
import { admit, idGenerationFailure, type Middleware, type Refusal, refuse, type Rules, told, unsent } from "./admission";
import { BoundEngine, type ForeignEngine } from "./bound-engine";
import { Connection } from "./connection";
import { addExitHook, DRAIN_TIMEOUT_MS, removeExitHook, replaceLateDisconnects } from "./drain";
import { Handshakes } from "./handshakes";
import { type Feature, hasCustomParser, InProcessEngine } from "./in-process";
import type { Cors } from "./internals";
import type { Link } from "./link";
import type { Links } from "./links";
import { OptionSync } from "./option-sync";
import type { Options } from "./options";
import { Proxy } from "./proxy";
import { type ClientRequest, request } from "./request";
import { LostEventsError } from "./unconfirmed-emits";
import type { Arriving, FromNode, Opened } from "./words";

/** The transports that nodes have. */
const BOTH = ["polling", "websocket"] as const;

/** Maximum time for which a request waits for a link. */
const LINK_TIMEOUT_MS = 5000;

/** When warnings were shown last: several servers of a process meet the same. */
const shown = new Map<string, number>();

/** Within this time one is enough, in milliseconds. */
const ONCE = 1000;

/** What Socket.IO takes for Engine.IO: its clients come from the links. */
export class Engine extends EventEmitter {
  /** The options that the server was attached with. */
  opts: Options;
  /** This server's clients of both kinds, by their ids. */
  readonly clients: Record<string, Connection | EngineIoSocket> = {};
  clientsCount = 0;
  readonly inProcess: InProcessEngine;
  /** Resolves when everything that was sent before `close` has left this process. */
  drained: Promise<void> = Promise.resolve();
  private readonly bound: BoundEngine[] = [];
  /** Callbacks of `whenLinked`. */
  private readonly waiting = new Set<() => void>();
  private readonly connections = new Map<Link, Map<number, Connection>>();
  readonly handshakes = new Handshakes();
  private readonly middlewares: Middleware[] = [];
  private readonly proxy: Proxy;
  /** Servers of the application that clients come to. */
  private readonly servers = new Set<HttpServer>();
  private readonly optionSync: OptionSync;
  /** Set by the constructor's option or by `io.connectTimeout()`. Socket.IO ignores the option in `attach`. */
  private connectTimeout: number | undefined;
  private pulse: NodeJS.Timeout | undefined;
  private open = false;
  /** What was complained of since there was a node last: each try fails alike. */
  private readonly complaints = new Set<string>();

  constructor(
    readonly links: Links,
    options: Options,
  ) {
    super();
    this.opts = options;
    this.connectTimeout = options.connectTimeout || undefined;
    this.optionSync = new OptionSync(links);
    this.configure();
    this.judge();
    this.proxy = new Proxy(this);
    this.inProcess = new InProcessEngine(this);
    if (hasCustomParser(options)) links.withhold();
    links.on("word", (link, word) => this.heard(link, word));
    links.on("up", (link) => {
      this.complaints.clear();
      this.emit("linked", link.url);
      for (const callback of this.waiting) callback();
    });
    links.on("down", (link) => this.down(link));
    links.on("failed", (error) => this.failed(error, "not linked to Tidings"));
    links.on("dropped", (error) => this.failed(error, "Tidings"));
  }

  /** Returns the id of a new client. Applications may replace it. */
  generateId(request: IncomingMessage): string | PromiseLike<string> {
    return EngineIoServer.prototype.generateId.call(this, request);
  }

  /** Whether the application has replaced `generateId`. */
  get hasCustomIds(): boolean {
    return this.generateId !== defaultGenerateId;
  }

  /** Whether the engine is attached to an HTTP server whose clients it takes. */
  get servesPort(): boolean {
    return this.servers.size > 0 && this.opts.proxy !== false;
  }

  /** Returns the transports to which a client can upgrade from `transport`. */
  upgrades(transport: string): string[] {
    return this.opts.allowUpgrades !== false && transport === "polling" ? ["websocket", "webtransport"] : [];
  }

  /** Handles a polling request that the application has routed here itself. */
  handleRequest(request: IncomingMessage, response: ServerResponse): void {
    this.proxy.handleRequest(request, response);
  }

  /** Handles an upgrade that the application has routed here itself. */
  handleUpgrade(request: IncomingMessage, socket: Duplex, head: Buffer): void {
    this.proxy.handleUpgrade(request, socket, head);
  }

  /** Serves a session of the application's own HTTP/3 server. */
  async onWebTransportSession(session: { close(): unknown }): Promise<unknown> {
    if (!this.inProcess.isDecided) await new Promise<void>((resolve) => this.whenLinked(resolve));
    // As in Engine.IO: there is no request that middlewares could check.
    const hasMiddlewares = this.middlewares.length > 0 || Boolean(this.opts.cors);
    if (hasMiddlewares || !this.inProcess.permits('the transport "webtransport"')) return session.close();
    return this.inProcess.onWebTransportSession(session);
  }

  /** Adds an engine of the application's own. `accept` hands its clients to Socket.IO. */
  bind(foreign: ForeignEngine, feature: Feature, accept: (socket: EngineIoSocket) => void): void {
    this.bound.push(new BoundEngine(this, foreign, feature, accept));
    // Middlewares can be added to it at any time.
    this.links.judge();
    // The application's own listener decides how long the process lives.
    this.links.release();
  }

  override emit(event: string | symbol, ...args: unknown[]): boolean {
    let hasListeners = super.emit(event, ...args);
    for (const bound of this.bound) hasListeners = bound.forward(event, args) || hasListeners;
    return hasListeners;
  }

  /** Adds a client to `clients` until it closes. */
  register(client: Connection | EngineIoSocket): void {
    const { id } = client as unknown as { id: string };
    this.clients[id] = client;
    this.clientsCount += 1;
    client.on("close", () => {
      if (this.clients[id] === client) delete this.clients[id];
      this.clientsCount -= 1;
    });
  }

  /** Calls `callback` when the next link is up, when the engine is closed, or after a timeout. */
  whenLinked(callback: () => void): void {
    if (!this.open) return callback();
    const done = (): void => {
      clearTimeout(timer);
      this.waiting.delete(done);
      callback();
    };
    const timer = setTimeout(done, LINK_TIMEOUT_MS);
    this.waiting.add(done);
  }

  /** A client by its link and its number there. */
  find(link: Link, c: number): Connection | undefined {
    return this.connections.get(link)?.get(c);
  }

  /** Takes clients from here on. */
  start(): void {
    if (!this.open) {
      this.open = true;
      this.restartPulse();
      addExitHook(this.flushBeforeExit);
      this.links.open();
    }
  }

  /** Lets clients come to the application's own port as well. */
  attach(server: HttpServer, options: Options = {}): void {
    this.opts = { ...this.opts, ...options };
    this.configure();
    this.judge();
    this.links.serve(options.path);
    if (this.opts.proxy !== false) this.proxy.attach(server, options);
    this.follow(server);
    this.links.take();
    this.start();
  }

  /** Sets the time in which new clients must join a namespace. */
  setConnectTimeout(ms: number): void {
    this.connectTimeout = ms;
    this.configure();
  }

  /** Has each client pass a middleware before Socket.IO sees it. */
  use(middleware: Middleware): void {
    this.middlewares.push(middleware);
    this.links.judge();
  }

  /** Takes no more clients. Those that it has go on with another server, if there is one. */
  close(): this {
    this.open = false;
    clearInterval(this.pulse);
    this.closeProxiedClients();
    // The node finishes earlier emits before it answers this, and so before it reads `bye`.
    void this.links.sync();
    const linksClosed = withTimeout(this.links.close(), DRAIN_TIMEOUT_MS);
    this.drained = Promise.all([this.drained, linksClosed, this.proxy.close()]).then(() => {
      if (!this.open) removeExitHook(this.flushBeforeExit);
    });
    for (const callback of this.waiting) callback();
    this.inProcess.close();
    for (const { foreign } of this.bound) foreign.close?.();
    for (const link of [...this.connections.keys()]) this.down(link);
    return this;
  }

  /** Delivers what was sent in the turn in which the process exits. */
  private readonly flushBeforeExit = (): void => {
    for (const link of this.links.linked) link.revise(replaceLateDisconnects);
    this.closeProxiedClients();
    this.links.flushBeforeExit();
    this.proxy.drainBeforeExit();
  };

  /** Has the nodes close the clients of the application's port, behind everything that was sent to them. */
  private closeProxiedClients(): void {
    const sessions = new Set<string>();
    for (const clients of this.connections.values()) {
      for (const { session, link, opened, readyState } of clients.values()) {
        if (!session) continue;
        sessions.add(session.value);
        if (readyState === "open") link.say({ close: { c: opened.c } });
      }
    }
    this.proxy.markClosing(sessions);
  }

  /** Ends with the last server, as the process then may; begins again with one that listens again. */
  private follow(server: HttpServer): void {
    if (this.servers.has(server)) return;
    this.servers.add(server);
    this.links.release();
    server.on("close", () => {
      this.servers.delete(server);
      if (this.servers.size === 0) this.close();
    });
    server.on("listening", () => {
      this.servers.add(server);
      this.start();
    });
  }

  /** Has nodes ask about those who come to them, if options are not for everybody. */
  private judge(): void {
    const { allowRequest, transports } = this.opts;
    if (allowRequest || (transports && !BOTH.every((name) => transports.includes(name)))) this.links.judge();
  }

  /** Sends the current options to the nodes. */
  private configure(): void {
    this.optionSync.update({ ...this.opts, connectTimeout: this.connectTimeout });
    if (this.open) this.restartPulse();
  }

  /** Nodes do not report pongs, but they close clients that send none. */
  private restartPulse(): void {
    clearInterval(this.pulse);
    this.pulse = setInterval(() => this.beat(), this.optionSync.pingInterval).unref();
  }

  private beat(): void {
    for (const clients of this.connections.values()) {
      for (const connection of clients.values()) connection.answered();
    }
  }

  private heard(link: Link, word: FromNode): void {
    if (word.open) return this.opened(link, word.open);
    if (word.arrive) return this.arrived(link, word.arrive);
    const about = word.packet ?? word.connect ?? word.gone ?? word.upgrade ?? word.close;
    const connection = about && this.connections.get(link)?.get(about.c);
    if (!connection) return;
    const { packet, connect, gone, close } = word;
    if (packet) connection.hear(() => connection.receive(packet.p));
    else if (connect) connection.hear(() => connection.enter(connect));
    else if (gone) {
      const farewell = gone.reason === "client namespace disconnect" ? "asked" : "lost";
      connection.hear(() => connection.left(gone.nsp, gone.reason), farewell);
    }
    else if (word.upgrade) this.upgraded(connection, word.upgrade.transport);
    else if (close) {
      this.connections.get(link)?.delete(close.c);
      connection.hear(() => connection.ended(close.reason), "lost");
    }
  }

  private upgraded(connection: Connection, transport = "websocket"): void {
    connection.transport.name = transport;
    connection.upgraded = true;
    connection.emit("upgrade", connection.transport);
  }

  private down(link: Link): void {
    const clients = this.connections.get(link);
    this.connections.delete(link);
    for (const connection of clients?.values() ?? []) connection.ended("transport close");
  }

  /** Asks the application whether a client may make a request; `done` hears why not. */
  admit(
    request: ClientRequest,
    response: () => ServerResponse,
    cors: Cors | undefined,
    done: (refusal?: Refusal) => void,
  ): void {
    const middlewares = cors ? [cors as Middleware, ...this.middlewares] : this.middlewares;
    admit(middlewares, this.opts as Rules, request, response, (refusal) => {
      if (refusal) this.refused(request, refusal);
      done(refusal);
    });
  }

  /** Like `admit`, for a client of a node's own port. It must also pass the checks of bound engines. */
  private admitDirect(request: ClientRequest, response: ServerResponse, done: (refusal?: Refusal) => void): void {
    const next = (nth: number): void => {
      if (nth === this.bound.length) return done();
      this.bound[nth].admit(request, response, (refusal) => {
        if (!refusal) return next(nth + 1);
        this.refused(request, refusal);
        done(refusal);
      });
    };
    this.admit(request, () => response, undefined, (refusal) => (refusal ? done(refusal) : next(0)));
  }

  /** Tells that a request was refused. */
  refused(request: IncomingMessage, refusal: Refusal): void {
    this.emit("connection_error", told(request, refusal));
  }

  /** Lets the application change the headers of an answer. */
  headers(headers: object, request: ClientRequest): void {
    if (!request._query.sid) this.emit("initial_headers", headers, request);
    this.emit("headers", headers, request);
  }

  /** Decides whether a client may connect that came to the node itself. */
  private arrived(link: Link, { q, ...shown }: Arriving): void {
    const client = request(shown);
    const response = unsent(client, ({ statusCode: status }, body) => {
      link.say({ verdict: { q, status, headers: pairs(response.getHeaders()), body } });
    });
    this.admitDirect(client, response, (refusal) => {
      if (refusal) return refuse(response, refusal);
      // Some middlewares add their headers at this moment.
      response.writeHead(200);
      const headers = { ...response.getHeaders() };
      this.headers(headers, client);
      link.say({ verdict: { q, token: this.handshakes.keep({ request: client }), headers: pairs(headers) } });
    });
  }

  /** Takes a client. Most have been let in before. */
  private opened(link: Link, opened: Opened): void {
    const known = this.handshakes.take(opened);
    const { address = opened.address, secure = opened.secure } = known?.peer ?? {};
    const first = known?.request ?? request(opened);
    const connection = new Connection(this, link, { ...opened, address, secure }, first, known?.session);
    const clients = this.connections.get(link) ?? new Map<number, Connection>();
    this.connections.set(link, clients.set(opened.c, connection));
    const begin = (): void => (this.hasCustomIds ? void this.announceWithCustomId(connection) : this.announce(connection));
    if (known) return begin();
    // There is nobody to read an answer, but one means that the client may not come.
    const response = unsent(connection.request, ({ statusCode }) => {
      const error = new Error(`answered ${statusCode}`);
      this.refused(connection.request, { code: 4, context: { error } });
      connection.close();
    });
    this.admitDirect(connection.request, response, (refusal) => (refusal ? connection.close() : begin()));
  }

  /** Hands an admitted client to Socket.IO. */
  private announce(connection: Connection): void {
    if (connection.readyState !== "open") return;
    this.register(connection);
    this.emit("connection", connection);
    connection.begin();
  }

  private async announceWithCustomId(connection: Connection): Promise<void> {
    try {
      connection.id = await this.generateId(connection.request);
    } catch (error) {
      this.refused(connection.request, idGenerationFailure(error));
      return void connection.close();
    }
    this.announce(connection);
  }

  /** Tells why something between here and the nodes does not work. */
  failed(error: Error, what: string): void {
    if (this.complaints.has(error.message)) return;
    const isLoss = error instanceof LostEventsError;
    if (!isLoss) this.complaints.add(error.message);
    if (!this.emit("link_error", error)) {
      const warning = `${what}: ${error.message}`;
      const isNew = Date.now() - (shown.get(warning) ?? 0) > ONCE;
      if (!isLoss) shown.set(warning, Date.now());
      // Nothing works until this is mended, and nobody else would say so.
      if (isNew) process.emitWarning(warning, { code: "TIDINGS_LINK" });
    }
  }
}

const defaultGenerateId = Engine.prototype.generateId;

/** Resolves with `promise`, or after `ms` at the latest. */
function withTimeout(promise: Promise<void>, ms: number): Promise<void> {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, ms);
    void promise.then(() => {
      clearTimeout(timer);
      resolve();
    });
  });
}

/** Headers as nodes have them. */
function pairs(headers: OutgoingHttpHeaders): [string, string][] {
  return Object.entries(headers).flatMap(([name, value]) =>
    [value ?? []].flat().map((one): [string, string] => [name, String(one)]),
  );
}
