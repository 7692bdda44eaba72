import type { IncomingMessage, Server as HttpServer, ServerResponse } from "node:http";
import type { Duplex } from "node:stream";
import { forbidden, isHandshake, type Refusal, refuse, refusedUpgrade, unsent } from "./admission";
import { Carrier, type Route } from "./carrier";
import { Connection } from "./connection";
import { Drain, drainBeforeExit } from "./drain";
import type { Engine } from "./engine";
import { type Exchange, PollExchange, type SessionKey, TunnelExchange } from "./exchange";
import { type Trusts, trusts } from "./forwarding";
import { REQUEST } from "./handshakes";
import type { Cors } from "./internals";
import type { Link } from "./link";
import { LinkSelector } from "./link-selector";
import type { Options } from "./options";
import { enforceCors } from "./origin";
import { asked, type ClientRequest } from "./request";
import { Stream } from "./stream";

/** How long somebody else may take to answer an upgrade that is not ours, as with Engine.IO. */
const OTHERS = 1000;

/** Upgrades that one of the servers in this process has taken. */
const taken = new WeakSet<Duplex>();

type Listener = (request: IncomingMessage, response: ServerResponse) => void;

/** The options that apply to the requests of one HTTP server. */
interface PortRules {
  cors: Cors | undefined;
  /** The proxies in front, if the application names them. */
  trusts: Trusts | undefined;
}

/** What can be done with a request, or with an upgrade. */
interface Outcomes {
  reject(refusal: Refusal): void;
  /** No node is linked. */
  unavailable(): void;
  serveInProcess(): void;
  /** Returns the exchange that relays the request. */
  relay(route: Route, session: SessionKey): Exchange;
}

/** Clients that come to the application's own port are carried to a node, if the application lets them in. */
export class Proxy {
  /** Client connections over which something was relayed. */
  private readonly carried = new Set<Duplex>();
  private readonly exchanges = new Set<Exchange>();
  private readonly drains = new Set<Drain>();
  private readonly attached = new WeakSet<HttpServer>();
  private readonly carrier: Carrier;
  private readonly selector = new LinkSelector();
  /** For requests that the application passes in itself. */
  private defaultRules: PortRules | undefined;

  constructor(readonly engine: Engine) {
    this.carrier = new Carrier((error) => engine.failed(error, "failed to proxy clients to Tidings"));
  }

  /** Takes what comes to a server below a path. */
  attach(server: HttpServer, options: Options): void {
    if (this.attached.has(server)) return;
    this.attached.add(server);
    const { path = "/engine.io", addTrailingSlash, destroyUpgrade, destroyUpgradeTimeout } = options;
    const rules = (this.defaultRules = rulesOf(this.engine.opts));
    const ours = path.replace(/\/$/, "") + (addTrailingSlash === false ? "" : "/");
    const isOurs = (request: IncomingMessage): boolean => request.url?.startsWith(ours) ?? false;
    const others = server.listeners("request") as Listener[];
    server.removeAllListeners("request");
    server.on("request", (request: IncomingMessage, response: ServerResponse) => {
      if (isOurs(request)) this.handleRequest(request, response, rules);
      else for (const other of others) other.call(server, request, response);
    });
    server.on("upgrade", (request: IncomingMessage, socket: Duplex, head: Buffer) => {
      if (isOurs(request)) return this.handleUpgrade(request, socket, head, rules);
      if (destroyUpgrade === false) return;
      const unanswered = (): void => {
        const isSilent = "bytesWritten" in socket && socket.bytesWritten === 0;
        if (socket.writable && isSilent && !taken.has(socket)) socket.end();
      };
      // The HTTP server has removed its own listener, so a reset would end the process.
      socket.on("error", () => undefined);
      setTimeout(unanswered, destroyUpgradeTimeout ?? OTHERS).unref();
    });
  }

  handleRequest(message: IncomingMessage, response: ServerResponse, rules = this.rules): void {
    const request = asked(message);
    request.res ??= response;
    const outcomes: Outcomes = {
      reject: (refusal) => refuse(response, refusal),
      unavailable: () => response.writeHead(503, { "retry-after": "1", connection: "close" }).end(),
      serveInProcess: () => this.engine.inProcess.handleRequest(request, response),
      relay: ({ multiplexer }, session) => new PollExchange(this, request, new Stream(multiplexer), session, response),
    };
    const admitted = (refusal?: Refusal): void => {
      if (refusal) outcomes.reject(refusal);
      else this.dispatch(request, rules, outcomes, () => response.headersSent || response.destroyed);
    };
    this.engine.admit(request, () => response, rules.cors, admitted);
  }

  handleUpgrade(message: IncomingMessage, socket: Duplex, head: Buffer, rules = this.rules): void {
    const request = asked(message);
    taken.add(socket);
    socket.on("error", destroySocket);
    // Only middlewares need one.
    let response: ServerResponse | undefined;
    const end = (text: string): void => void socket.end(text, () => socket.destroy());
    const headers = () => ({ ...response?.getHeaders() });
    const outcomes: Outcomes = {
      reject: (refusal) => end(refusedUpgrade(refusal)),
      unavailable: () => end("HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\n\r\n"),
      serveInProcess: () => this.engine.inProcess.handleUpgrade(request, socket, head, headers()),
      relay: ({ multiplexer }, session) => new TunnelExchange(this, request, new Stream(multiplexer), session, socket, head, headers()),
    };
    const admitted = (refusal?: Refusal): void => {
      if (refusal) return outcomes.reject(refusal);
      // Some middlewares add their headers at this moment.
      response?.writeHead(101);
      this.dispatch(request, rules, outcomes, () => socket.destroyed);
    };
    this.engine.admit(request, () => (response ??= upgradeResponse(request, socket)), rules.cors, admitted);
  }

  /** Notes that the nodes were asked to close these sessions, and so will end their exchanges. */
  markClosing(sessions: ReadonlySet<string>): void {
    for (const exchange of this.exchanges) exchange.isClosing ||= sessions.has(exchange.session.value);
  }

  /** Relays what is still under way, and resolves when the clients' connections are closed. */
  async close(): Promise<void> {
    this.carrier.close();
    if (this.carried.size > 0) {
      const drain = new Drain(new Set(this.exchanges), [...this.carried]);
      this.carried.clear();
      this.drains.add(drain);
      void drain.done.then(() => this.drains.delete(drain));
    }
    await Promise.all([...this.drains].map(({ done }) => done));
  }

  /** Relays what is still under way, while the process exits. */
  drainBeforeExit(): void {
    drainBeforeExit([...this.exchanges]);
  }

  /** Forgets an exchange that has ended. */
  finished(exchange: Exchange): void {
    this.exchanges.delete(exchange);
    this.selector.finish(exchange.session);
    for (const drain of this.drains) drain.finished(exchange);
  }

  private get rules(): PortRules {
    return (this.defaultRules ??= rulesOf(this.engine.opts));
  }

  /** Passes an admitted request to a node or to the in-process server, unless it `isAbandoned`. */
  private dispatch(request: ClientRequest, rules: PortRules, to: Outcomes, isAbandoned: () => boolean, mayWait = true): void {
    if (isAbandoned()) return;
    const { inProcess } = this.engine;
    const feature = inProcess.featureFor(request);
    if (inProcess.owns(request) || (feature && inProcess.permits(feature))) return to.serveInProcess();
    const link = this.chooseLink(request);
    if (!link && mayWait) return this.engine.whenLinked(() => this.dispatch(request, rules, to, isAbandoned, false));
    const route = link && this.carrier.route(request, link, rules.trusts);
    if (!route) return to.unavailable();
    if (feature === "the option parser") {
      const refusal = forbidden("SESSION_REQUIRED");
      this.engine.refused(request, refusal);
      return to.reject(refusal);
    }
    const exchange = to.relay(route, this.identify(request, route));
    if (isHandshake(request) && exchange instanceof PollExchange) this.selector.begin(exchange.session, link);
    this.exchanges.add(exchange);
    this.hold(exchange.client);
    exchange.start(route.path, route.headers);
  }

  /** Prefers the node that holds the session, so that the client does not depend on a second one. */
  private chooseLink({ _query: { sid = "" } }: ClientRequest): Link | undefined {
    const usable = this.engine.links.linked.filter(({ isDraining }) => !isDraining);
    const client = this.engine.clients[sid];
    return client instanceof Connection && usable.includes(client.link) ? client.link : this.selector.select(usable, sid);
  }

  /** Adds the headers by which the node assigns a client to this server, and this server recognises it. */
  private identify(request: ClientRequest, { headers, client }: Route): SessionKey {
    const { id, application } = this.engine.links;
    const session = { value: request._query.sid ?? "" };
    headers["tidings-server"] = id;
    if (application) headers["tidings-application"] = encodeURIComponent(application);
    if (isHandshake(request)) {
      headers[REQUEST] = session.value = this.engine.handshakes.keep({ request, peer: client, session });
    }
    return session;
  }

  private hold(socket: Duplex): void {
    if (this.carried.has(socket)) return;
    this.carried.add(socket);
    socket.on("close", () => this.carried.delete(socket));
  }
}

function rulesOf({ cors, trustProxy }: Options): PortRules {
  return { cors: cors ? enforceCors(cors) : undefined, trusts: trustProxy === undefined ? undefined : trusts(trustProxy) };
}

/** Returns the response that middlewares see for an upgrade. Ending it closes the connection, as in Engine.IO. */
function upgradeResponse(request: IncomingMessage, socket: Duplex): ServerResponse {
  const response = unsent(request, () => socket.destroy());
  socket.once("close", () => response.emit("close"));
  return response;
}

function destroySocket(this: Duplex): void {
  this.destroy();
}
