import type { IncomingMessage, OutgoingHttpHeaders } from "node:http";
import { isIP, type Server, type Socket } from "node:net";
import { checkServerIdentity, type ConnectionOptions, createSecureContext } from "node:tls";
import { onward, type Peer, plain, type Trusts, trustsOf } from "./forwarding";
import type { Link } from "./link";
import { Multiplexer } from "./multiplexer";
import type { Options } from "./options";
import { originHeaders } from "./origin";
import { search } from "./request";
import { UpstreamPool } from "./upstream";
import type { Hello } from "./words";

/** The connections to a node. */
interface Connections {
  pool: UpstreamPool;
  /** For WebSockets, if the node supports streams. */
  multiplexer: Multiplexer | undefined;
}

/** How a request goes to a node. */
export interface Route extends Connections {
  path: string;
  headers: OutgoingHttpHeaders;
  /** Who asks, if that is the client itself and no proxy in front; the address is written as Node does. */
  client: Peer | undefined;
}

/** Carries requests to a node, which is told who asks. */
export class Carrier {
  /** The connections of each link, and the greeting that they were made for. */
  private readonly connections = new Map<Link, Connections & { node: Hello }>();

  /** `ca` are the authorities by which nodes are known; `failed` hears why requests cannot be carried. */
  constructor(
    private readonly ca: Options["ca"],
    private readonly failed: (error: Error) => void,
  ) {}

  close(): void {
    this.connections.forEach(closeWhenIdle);
    this.connections.clear();
  }

  /**
   * Returns the route to the node of `link`, unless the node or the client is gone. `trusts` are the proxies in front,
   * if the application names them.
   */
  route(request: IncomingMessage, link: Link, trusts: Trusts | undefined): Route | undefined {
    const { node } = link;
    const peer = peerOf(request.socket);
    if (!node || !peer) return undefined;
    const isTrusted = (trusts ?? trustsOf(node.public))(peer);
    const headers = onward(request.headers, peer, node.public, isTrusted);
    const { pool, multiplexer } = this.connectionsOf(link, node);
    // HTTP/1.0 clients may omit it.
    headers.host ??= "localhost";
    return {
      pool,
      multiplexer,
      // As Engine.IO, which takes all that begins with its path.
      path: node.public.path + search(request.url ?? ""),
      headers: Object.assign(headers, originHeaders(request, node.protocol)),
      client: isTrusted ? undefined : { address: request.socket.remoteAddress, secure: peer.secure },
    };
  }

  private connectionsOf(link: Link, node: Hello): Connections {
    const known = this.connections.get(link);
    if (known?.node === node) return known;
    if (known) closeWhenIdle(known);
    const host = new URL(link.url).hostname.replace(/^\[|\]$/g, "");
    const { port, secure, name } = node.public;
    const pool = new UpstreamPool({ host, port, tls: secure ? this.known(name ?? host) : undefined }, this.failed);
    const multiplexer = node.streams ? new Multiplexer((listener) => link.connectStreams(listener), this.failed) : undefined;
    this.connections.set(link, { node, pool, multiplexer });
    return { pool, multiplexer };
  }

  /** How a node is known: its certificate is for the name that clients use, not for that of its private side. */
  private known(name: string): ConnectionOptions {
    return {
      // Shared, because parsing the certificates costs more than a handshake.
      secureContext: createSecureContext({ ca: this.ca }),
      servername: isIP(name) ? "" : name,
      checkServerIdentity: (_host, certificate) => checkServerIdentity(name, certificate),
    };
  }
}

function closeWhenIdle({ pool, multiplexer }: Connections): void {
  pool.close();
  multiplexer?.close();
}

/** Who asks; nobody if they have gone. */
function peerOf(socket: Socket): Peer | undefined {
  const secure = "encrypted" in socket;
  if (socket.remoteAddress !== undefined) return { address: plain(socket.remoteAddress), secure };
  const isUnixSocket = typeof (socket as Socket & { server?: Server }).server?.address() === "string";
  return isUnixSocket ? { address: undefined, secure } : undefined;
}
