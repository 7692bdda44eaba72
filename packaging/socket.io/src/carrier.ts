import type { IncomingMessage, OutgoingHttpHeaders } from "node:http";
import type { Server, Socket } from "node:net";
import { onward, type Peer, plain, type Trusts, trustsOf } from "./forwarding";
import type { Link } from "./link";
import { Multiplexer } from "./multiplexer";
import { originHeaders } from "./origin";
import { search } from "./request";
import type { Hello } from "./words";

/** How a request goes to a node. */
export interface Route {
  multiplexer: Multiplexer;
  path: string;
  headers: OutgoingHttpHeaders;
  /** Who asks, if that is the client itself and no proxy in front; the address is written as Node does. */
  client: Peer | undefined;
}

/** Carries requests to a node, which is told who asks. */
export class Carrier {
  /** The stream connection of each link, until it goes down. */
  private readonly multiplexers = new Map<Link, Multiplexer>();

  /** `failed` hears why requests cannot be carried. */
  constructor(private readonly failed: (error: Error) => void) {}

  close(): void {
    for (const multiplexer of this.multiplexers.values()) multiplexer.close();
    this.multiplexers.clear();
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
    // HTTP/1.0 clients may omit it.
    headers.host ??= "localhost";
    return {
      multiplexer: this.multiplexerOf(link, node),
      // As Engine.IO, which takes all that begins with its path.
      path: node.public.path + search(request.url ?? ""),
      headers: Object.assign(headers, originHeaders(request)),
      client: isTrusted ? undefined : { address: request.socket.remoteAddress, secure: peer.secure },
    };
  }

  private multiplexerOf(link: Link, node: Hello): Multiplexer {
    const known = this.multiplexers.get(link);
    if (known) return known;
    const multiplexer = new Multiplexer((listener) => link.connectStreams(listener), this.failed, node.node);
    this.multiplexers.set(link, multiplexer);
    link.once("down", () => this.multiplexers.delete(link) && multiplexer.close());
    return multiplexer;
  }
}

/** Who asks; nobody if they have gone. */
function peerOf(socket: Socket): Peer | undefined {
  const secure = "encrypted" in socket;
  if (socket.remoteAddress !== undefined) return { address: plain(socket.remoteAddress), secure };
  const isUnixSocket = typeof (socket as Socket & { server?: Server }).server?.address() === "string";
  return isUnixSocket ? { address: undefined, secure } : undefined;
}
