import type {
  IncomingHttpHeaders,
  IncomingMessage,
  OutgoingHttpHeaders,
  Server as HttpServer,
  ServerResponse,
} from "node:http";
import type { RequestOptions } from "node:https";
import type { Duplex } from "node:stream";
import { isHandshake, refusalOf, refuse, refusedUpgrade, unsent } from "./admission";
import { singleUse } from "./agent";
import { type Asked, Carrier } from "./carrier";
import type { Engine } from "./engine";
import { trusts } from "./forwarding";
import { REQUEST } from "./handshakes";
import type { Cors } from "./internals";
import type { Options } from "./options";
import { enforceCors } from "./origin";
import { asked, type ClientRequest } from "./request";

/** How long somebody else may take to answer an upgrade that is not ours, as with Engine.IO. */
const OTHERS = 1000;

/** Headers of an answer that speak of its connection; the client's has its own. */
const OF_CONNECTION: ReadonlySet<string> = new Set(["connection", "keep-alive", "transfer-encoding"]);

/** Upgrades that one of the servers in this process has taken. */
const taken = new WeakSet<Duplex>();

type Listener = (request: IncomingMessage, response: ServerResponse) => void;

/** A request that came here, and who may come by it. */
interface Coming extends Asked {
  request: ClientRequest;
  cors: Cors | undefined;
}

/** Clients that come to the application's own port are carried to a node, if the application lets them in. */
export class Proxy {
  private readonly carried = new Set<Duplex>();
  private readonly attached = new WeakSet<HttpServer>();
  private readonly carrier: Carrier;

  constructor(
    private readonly engine: Engine,
    ca: Options["ca"],
  ) {
    const failed = (error: Error): void => engine.failed(error, "clients are not passed on to Tidings");
    this.carrier = new Carrier(engine.links, ca, failed);
  }

  /** Takes what comes to a server below a path. */
  attach(server: HttpServer, options: Options): void {
    if (this.attached.has(server)) return;
    this.attached.add(server);
    const { path = "/socket.io", trustProxy, addTrailingSlash, destroyUpgrade, destroyUpgradeTimeout } = options;
    const named = trustProxy === undefined ? undefined : trusts(trustProxy);
    const ours = path.replace(/\/$/, "") + (addTrailingSlash === false ? "" : "/");
    const isOurs = (request: IncomingMessage): boolean => request.url?.startsWith(ours) ?? false;
    const judge = options.cors ? enforceCors(options.cors) : undefined;
    const coming = (request: IncomingMessage): Coming => {
      return { request: asked(request), server, trusts: named, cors: judge };
    };
    const others = server.listeners("request") as Listener[];
    server.removeAllListeners("request");
    server.on("request", (request: IncomingMessage, response: ServerResponse) => {
      if (isOurs(request)) this.answer(coming(request), response);
      else for (const other of others) other.call(server, request, response);
    });
    server.on("upgrade", (request: IncomingMessage, socket: Duplex, head: Buffer) => {
      if (isOurs(request)) return this.upgrade(coming(request), socket, head);
      const unanswered = (): void => {
        const isSilent = "bytesWritten" in socket && socket.bytesWritten === 0;
        if (socket.writable && isSilent && !taken.has(socket)) socket.end();
      };
      if (destroyUpgrade !== false) setTimeout(unanswered, destroyUpgradeTimeout ?? OTHERS).unref();
    });
  }

  /** Ends what is carried. */
  close(): void {
    for (const socket of this.carried) socket.destroy();
    this.carried.clear();
    this.carrier.close();
  }

  private answer(coming: Coming, response: ServerResponse): void {
    this.engine.admit(coming.request, response, coming.cors, (refusal) => {
      if (refusal) refuse(response, refusal);
      else if (!response.headersSent && !response.destroyed) void this.carry(coming, response);
    });
  }

  private async carry(coming: Coming, response: ServerResponse): Promise<void> {
    const { request } = coming;
    const way = await this.carrier.way(coming);
    if (!way) return void response.writeHead(503, { "retry-after": "1" }).end();
    this.hold(request.socket);
    const onward = this.carrier.ask(this.known(coming, way));
    onward.on("response", (answer) => {
      const headers = ofAnswer(answer.headers);
      if (answer.statusCode === 200) this.engine.headers(headers, request);
      else this.refused(request, answer);
      response.writeHead(answer.statusCode ?? 502, headers);
      answer.pipe(response);
    });
    onward.on("error", () => (response.headersSent ? response.destroy() : response.writeHead(502).end()));
    response.on("close", () => onward.destroy());
    request.pipe(onward);
  }

  private upgrade(coming: Coming, socket: Duplex, head: Buffer): void {
    taken.add(socket);
    socket.on("error", () => socket.destroy());
    const response = unsent(coming.request, () => socket.destroy());
    socket.once("close", () => response.emit("close"));
    this.engine.admit(coming.request, response, coming.cors, (refusal) => {
      if (refusal) return void socket.end(refusedUpgrade(refusal), () => socket.destroy());
      // Some middlewares add their headers at this moment.
      response.writeHead(101);
      if (!socket.destroyed) void this.carryUpgrade(coming, response, socket, head);
    });
  }

  private async carryUpgrade(coming: Coming, response: ServerResponse, socket: Duplex, head: Buffer): Promise<void> {
    const { request } = coming;
    const way = await this.carrier.way(coming);
    if (!way) return void socket.end("HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\n\r\n");
    this.hold(socket);
    const headers = { ...way.headers, connection: "Upgrade", upgrade: request.headers.upgrade };
    const onward = this.carrier.ask(this.known(coming, { ...way, headers, agent: singleUse(way.protocol) }));
    onward.on("upgrade", (answer, node, ahead) => {
      const more = { ...response.getHeaders() };
      this.engine.headers(more, request);
      socket.write(status(answer, more));
      if (ahead.length > 0) socket.write(ahead);
      if (head.length > 0) node.write(head);
      node.on("error", () => socket.destroy());
      node.on("close", () => socket.destroy());
      socket.on("close", () => node.destroy());
      socket.pipe(node).pipe(socket);
    });
    onward.on("response", (answer) => {
      this.refused(request, answer);
      socket.write(status(answer));
      answer.pipe(socket);
    });
    onward.on("error", () => socket.destroy());
    onward.end();
  }

  /** The same way, on which a client is known again that begins with this request. */
  private known(coming: Coming, way: RequestOptions): RequestOptions {
    const { id, application, protocol } = this.engine.links;
    if (protocol < 2) return way;
    const { request } = coming;
    const keep = (): string => this.engine.handshakes.keep(request, this.carrier.client(coming));
    const first = isHandshake(request) && { [REQUEST]: keep() };
    const named = application && { "tidings-application": encodeURIComponent(application) };
    return { ...way, headers: { ...way.headers, "tidings-server": id, ...named, ...first } };
  }

  /** The node answers a request as Engine.IO does that it refuses. */
  private refused(request: ClientRequest, answer: IncomingMessage): void {
    let text = "";
    answer.on("data", (part: Buffer) => (text += part.toString()));
    answer.on("end", () => {
      const refusal = refusalOf(request, text);
      if (refusal) this.engine.refused(request, refusal);
    });
  }

  private hold(socket: Duplex): void {
    if (this.carried.has(socket)) return;
    this.carried.add(socket);
    socket.once("close", () => this.carried.delete(socket));
  }
}

/** What the client is told of the headers of an answer. */
function ofAnswer(headers: IncomingHttpHeaders): OutgoingHttpHeaders {
  const passed = Object.entries(headers).filter(([name, value]) => value !== undefined && !OF_CONNECTION.has(name));
  return Object.fromEntries(passed);
}

/** The head of an answer, as it came, with more headers. */
function status(answer: IncomingMessage, more: OutgoingHttpHeaders = {}): string {
  const lines = [`HTTP/1.1 ${answer.statusCode} ${answer.statusMessage}`];
  for (let at = 0; at < answer.rawHeaders.length; at += 2) {
    lines.push(`${answer.rawHeaders[at]}: ${answer.rawHeaders[at + 1]}`);
  }
  for (const [name, value] of Object.entries(more)) {
    for (const one of [value].flat()) lines.push(`${name}: ${one}`);
  }
  return `${lines.join("\r\n")}\r\n\r\n`;
}
