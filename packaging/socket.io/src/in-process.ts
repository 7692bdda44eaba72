/** Serves the clients that a node cannot serve, with an unmodified Engine.IO server inside the process. */
import type { IncomingMessage, OutgoingHttpHeaders, ServerResponse } from "node:http";
import type { Duplex } from "node:stream";
import { Server as EngineIoServer, Socket as EngineIoSocket } from "engine.io";
import { Decoder, Encoder } from "socket.io-parser";
import type { Engine } from "./engine";
import type { Options } from "./options";
import type { ClientRequest } from "./request";
import type { Hello } from "./words";

/** Events of the Engine.IO server that are emitted unchanged on `io.engine`. */
const FORWARDED_EVENTS = ["connection_error", "flush", "drain"] as const;

/** What makes a client need the in-process server, as it is named in warnings. */
export type Feature =
  | "the option allowEIO3"
  | "the option parser"
  | "the option wsEngine"
  | "the option initialPacket"
  | 'the transport "webtransport"'
  | "io.engine.generateId"
  | "io.bind()"
  | "io.attachApp()";

/** Returns whether the options replace Socket.IO's packet format, which is the only one that nodes speak. */
export function hasCustomParser({ parser }: Options): boolean {
  return Boolean(parser) && (parser.Encoder !== Encoder || parser.Decoder !== Decoder);
}

export class InProcessEngine {
  private server: EngineIoServer | undefined;
  /** The latest greeting of each node, kept while its link is down. */
  private readonly nodes = new Map<string, Hello>();
  private readonly warned = new Set<Feature>();
  /** Headers that middlewares set for a WebSocket handshake in progress. */
  private readonly upgradeHeaders = new WeakMap<IncomingMessage, OutgoingHttpHeaders>();

  constructor(private readonly engine: Engine) {
    engine.links.on("up", ({ url, node }) => {
      if (node) this.nodes.set(url, node);
      // Warn at the start, not when the first such client is rejected.
      const feature = this.featureForAll() ?? (engine.opts.allowEIO3 ? "the option allowEIO3" : undefined);
      const needsPort = feature === "the option parser" || feature === "the option allowEIO3";
      if (needsPort && engine.opts.proxy === false) this.warn(feature, "it needs the application's port, and proxy is false");
      else if (feature && engine.servesPort) this.permits(feature);
    });
  }

  /** Whether a node has told yet if it requires sessions. */
  get isDecided(): boolean {
    return this.nodes.size > 0;
  }

  /** Returns whether the request continues one of this server's sessions. */
  owns({ _query: { sid } }: ClientRequest): boolean {
    return sid !== undefined && this.engine.clients[sid] instanceof EngineIoSocket;
  }

  /** Returns why a node cannot serve the request, if it cannot. */
  featureFor({ _query }: ClientRequest): Feature | undefined {
    const isOldClient = _query.EIO !== "4" && this.engine.opts.allowEIO3;
    return this.featureForAll() ?? (isOldClient ? "the option allowEIO3" : undefined);
  }

  /** Returns whether clients may bypass the nodes, which then cannot check their sessions. Warns once if not. */
  permits(feature: Feature): boolean {
    const isStrict = [...this.nodes.values()].some(({ authenticates }) => authenticates);
    if (isStrict) this.warn(feature, `the node requires sessions (auth.mode = "session"), which it cannot check for clients served in this process`);
    return this.isDecided && !isStrict;
  }

  /** Serves a request that has passed the application's checks. */
  handleRequest(request: ClientRequest, response: ServerResponse): void {
    this.start().handleRequest(request, response);
  }

  /** Serves an upgrade that has passed the application's checks, and adds `headers` to the response. */
  handleUpgrade(request: ClientRequest, socket: Duplex, head: Buffer, headers: OutgoingHttpHeaders): void {
    this.upgradeHeaders.set(request, headers);
    this.start().handleUpgrade(request, socket, head);
  }

  onWebTransportSession(session: unknown): Promise<unknown> {
    return this.start().onWebTransportSession(session);
  }

  close(): void {
    this.server?.close();
    this.server = undefined;
  }

  /** Returns the feature for which all clients of the application's port are served here. */
  private featureForAll(): Feature | undefined {
    const { opts } = this.engine;
    if (hasCustomParser(opts)) return "the option parser";
    if (opts.wsEngine) return "the option wsEngine";
    if (opts.initialPacket) return "the option initialPacket";
    if (this.engine.hasCustomIds) return "io.engine.generateId";
    // The application's own HTTP/3 server can only upgrade sessions that are in this process.
    return opts.transports?.includes("webtransport") ? 'the transport "webtransport"' : undefined;
  }

  private warn(feature: Feature, why: string): void {
    if (this.warned.has(feature)) return;
    this.warned.add(feature);
    process.emitWarning(`${feature} cannot be used: ${why}`, { code: "TIDINGS_IN_PROCESS" });
  }

  private start(): EngineIoServer {
    if (this.server) return this.server;
    const { engine } = this;
    // `Engine.admit` applies these two, and the middlewares, to both kinds of client.
    const server = new EngineIoServer({ ...engine.opts, cors: undefined, allowRequest: undefined });
    server.generateId = (request) => engine.generateId(request) as string;
    server.on("connection", (socket: EngineIoSocket) => {
      engine.register(socket);
      engine.emit("connection", socket);
    });
    for (const event of FORWARDED_EVENTS) server.on(event, (...args) => engine.emit(event, ...args));
    for (const event of ["initial_headers", "headers"]) {
      server.on(event, (headers: OutgoingHttpHeaders, request: IncomingMessage) => {
        Object.assign(headers, this.upgradeHeaders.get(request));
        this.upgradeHeaders.delete(request);
        engine.emit(event, headers, request);
      });
    }
    return (this.server = server);
  }
}
