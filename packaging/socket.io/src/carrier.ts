import type { IncomingMessage, OutgoingHttpHeaders } from "node:http";
import { isIP, type Server, type Socket } from "node:net";
import { checkServerIdentity, type ConnectionOptions, createSecureContext } from "node:tls";
import { onward, type Peer, plain, type Trusts, trustsOf } from "./forwarding";
import type { Link } from "./link";
import { hostOf } from "./link-group";
import { Multiplexer } from "./multiplexer";
import type { Options } from "./options";
import { originHeaders } from "./origin";
import { search } from "./request";
import { Stream } from "./stream";
import { type Channel, UpstreamPool } from "./upstream";
import type { Hello } from "./words";

/** Opens channels to one node. */
interface Channels {
  /** Returns a channel for a request, which may have served others. */
  acquire(): Channel;
  /** Returns a new channel. */
  connect(): Channel;
  /** Closes each connection once it is idle. */
  close(): void;
}

/** How a request goes to a node. */
export interface Route {
  channels: Channels;
  path: string;
  headers: OutgoingHttpHeaders;
  /** Who asks, if that is the client itself and no proxy in front; the address is written as Node does. */
  client: Peer | undefined;
}

/** Carries requests to a node, which is told who asks. */
export class Carrier {
  /** The channels of each link, until it goes down. */
  private readonly channels = new Map<Link, Channels>();

  /** `ca` are the authorities by which nodes are known; `failed` hears why requests cannot be carried. */
  constructor(
    private readonly ca: Options["ca"],
    private readonly failed: (error: Error) => void,
  ) {}

  close(): void {
    for (const channels of this.channels.values()) channels.close();
    this.channels.clear();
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
      channels: this.channelsOf(link, node),
      // As Engine.IO, which takes all that begins with its path.
      path: node.public.path + search(request.url ?? ""),
      headers: Object.assign(headers, originHeaders(request, node.protocol)),
      client: isTrusted ? undefined : { address: request.socket.remoteAddress, secure: peer.secure },
    };
  }

  private channelsOf(link: Link, node: Hello): Channels {
    const known = this.channels.get(link);
    if (known) return known;
    const channels = node.streams ? this.createStreams(link, node) : this.createPool(link, node);
    this.channels.set(link, channels);
    link.once("down", () => this.channels.delete(link) && channels.close());
    return channels;
  }

  private createStreams(link: Link, node: Hello): Channels {
    const multiplexer = new Multiplexer((listener) => link.connectStreams(listener), this.failed, node.node);
    const connect = (): Channel => new Stream(multiplexer);
    return { acquire: connect, connect, close: () => multiplexer.close() };
  }

  private createPool(link: Link, node: Hello): Channels {
    const host = hostOf(link.url);
    const { port, secure, name } = node.public;
    return new UpstreamPool({ host: link.address, port, tls: secure ? this.known(name ?? host) : undefined }, this.failed);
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

/** Who asks; nobody if they have gone. */
function peerOf(socket: Socket): Peer | undefined {
  const secure = "encrypted" in socket;
  if (socket.remoteAddress !== undefined) return { address: plain(socket.remoteAddress), secure };
  const isUnixSocket = typeof (socket as Socket & { server?: Server }).server?.address() === "string";
  return isUnixSocket ? { address: undefined, secure } : undefined;
}
