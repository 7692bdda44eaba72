import { Agent, type ClientRequest as Onward, type IncomingMessage, request as http, type Server as HttpServer } from "node:http";
import { Agent as SecureAgent, request as https, type RequestOptions } from "node:https";
import { isIP } from "node:net";
import { checkServerIdentity } from "node:tls";
import { onward, type Peer, plain, type Trusts, trustsOf } from "./forwarding";
import type { Link } from "./link";
import type { Links } from "./links";
import type { Options } from "./options";
import { originHeaders } from "./origin";
import { search } from "./request";
import type { Hello } from "./words";

/** How long a client waits for a node, in milliseconds. */
const PATIENCE = 5000;

/** How a connection ends that somebody has left: nothing is wrong. */
const LEFT: ReadonlySet<string | undefined> = new Set(["ECONNRESET", "EPIPE"]);

/** What came to a server of the application. */
export interface Asked {
  request: IncomingMessage;
  server: HttpServer;
  /** The proxies in front, if the application names them. */
  trusts: Trusts | undefined;
}

/** Carries requests to a node, which is told who asks. */
export class Carrier {
  private readonly agents = { http: new Agent({ keepAlive: true }), https: new SecureAgent({ keepAlive: true }) };

  /** `ca` are the authorities by which nodes are known; `failed` hears why requests cannot be carried. */
  constructor(
    private readonly links: Links,
    private readonly ca: Options["ca"],
    private readonly failed: (error: Error) => void,
  ) {}

  close(): void {
    this.agents.http.destroy();
    this.agents.https.destroy();
  }

  /** Who asks, if that is the client itself and no proxy in front; the address is written as Node does. */
  client(asked: Asked): Peer | undefined {
    const node = this.links.linked[0]?.node?.public;
    const peer = peerOf(asked);
    if (!peer || !node || (asked.trusts ?? trustsOf(node))(peer)) return undefined;
    return { ...peer, address: asked.request.socket.remoteAddress };
  }

  /** The way on; nothing if there is no node in time, or nobody waits any more. */
  async way(asked: Asked): Promise<RequestOptions | undefined> {
    const { request } = asked;
    const peer = peerOf(asked);
    const link = this.links.linked[0] ?? (await this.linked());
    if (!link?.node || !peer) return undefined;
    const node = link.node.public;
    const host = new URL(link.url).hostname.replace(/^\[|\]$/g, "");
    const isTrusted = (asked.trusts ?? trustsOf(node))(peer);
    const headers = onward(request.headers, peer, node, isTrusted);
    return {
      protocol: node.secure ? "https:" : "http:",
      ...(node.secure ? this.known(node, host) : { agent: this.agents.http }),
      host,
      port: node.port,
      method: request.method,
      // As Engine.IO, which takes all that begins with its path.
      path: node.path + search(request.url ?? ""),
      headers: { ...headers, ...originHeaders(request, link.node.protocol) },
    };
  }

  /** Begins to ask a node. */
  ask(way: RequestOptions): Onward {
    const { protocol, host, port } = way;
    const onward = protocol === "https:" ? https(way) : http(way);
    onward.on("error", (error: NodeJS.ErrnoException) => {
      if (LEFT.has(error.code)) return;
      const hint = "syscall" in error ? "" : "; the option ca names the authorities by which nodes are known";
      this.failed(new Error(`${protocol}//${host}:${port}: ${error.message}${hint}`));
    });
    return onward;
  }

  /** How a node is known: its certificate is for the name that clients use, not for that of its private side. */
  private known(node: Hello["public"], host: string): RequestOptions {
    const name = node.name ?? host;
    return {
      agent: this.agents.https,
      ca: this.ca,
      servername: isIP(name) ? "" : name,
      checkServerIdentity: (_host, certificate) => checkServerIdentity(name, certificate),
    };
  }

  private linked(): Promise<Link | undefined> {
    return new Promise((resolve) => {
      const done = (): void => {
        clearTimeout(timer);
        this.links.off("up", done);
        resolve(this.links.linked[0]);
      };
      const timer = setTimeout(done, PATIENCE);
      this.links.on("up", done);
    });
  }
}

/** Who asks; nobody if they have gone. */
function peerOf({ request, server }: Asked): Peer | undefined {
  const { socket } = request;
  const secure = "encrypted" in socket;
  if (typeof server.address() === "string") return { address: undefined, secure };
  return socket.remoteAddress === undefined ? undefined : { address: plain(socket.remoteAddress), secure };
}
