/**
 * Socket.IO's server, whose clients live in Tidings.
 *
 * | file | what it is |
 * |---|---|
 * | `server` | Socket.IO's `Server` with another engine and another adapter |
 * | `create-adapter` | the adapter alone, for an unmodified Socket.IO server |
 * | `adapters`, `adapter` | a server's adapters; that of one namespace |
 * | `broadcaster` | broadcasts to and from the nodes |
 * | `memberships` | mirrors a socket's rooms to its node or to `local-delivery` |
 * | `local-delivery` | the sockets to which this process writes broadcasts |
 * | `subscriptions` | the subscription to a namespace's events |
 * | `cluster`, `cluster-messages` | requests to the application's other servers |
 * | `server-set`, `rejoin` | which servers there are; after an outage |
 * | `room-names`, `packet-codec` | rooms and packets as nodes need them |
 * | `sockets` | a client that comes, or that another server had |
 * | `engine` | what Socket.IO takes for Engine.IO: clients come from the links |
 * | `connection` | one client, as Engine.IO's socket |
 * | `request` | what it showed, as Node's request |
 * | `admission` | who may come in: the application's middlewares, as Engine.IO asks them |
 * | `proxy` | clients that come to the application's own port |
 * | `exchange` | relays one of their requests or WebSockets |
 * | `stream`, `multiplexer`, `request-head`, `response-parser` | the HTTP client for that |
 * | `drain` | their last events, when the server closes or the process exits |
 * | `in-process` | clients that nodes cannot serve |
 * | `bound-engine` | an Engine.IO server of the application's own |
 * | `handshakes` | their first requests |
 * | `carrier` | the way of a request to a node |
 * | `forwarding` | what a node is told of who they are |
 * | `applications` | what keeps several servers of one process apart |
 * | `links` | all nodes: whom an emit reaches by which |
 * | `primary-link` | the link for messages between servers, and the move to another |
 * | `offline-queue`, `ack-requests` | messages that wait for a link; broadcasts that wait for acknowledgements |
 * | `link` | the way to one node |
 * | `machine` | the key of a node on this machine |
 * | `words` | what is said on it |
 * | `recovery`, `recovery-log` | `connectionStateRecovery` |
 * | `options` | where the nodes are |
 * | `internals` | what of Socket.IO is used though it is not public |
 */
export { Namespace, Socket } from "socket.io-stock";
export type {
  BroadcastOperator,
  DefaultEventsMap,
  DisconnectReason,
  Event,
  ExtendedError,
  RemoteSocket,
  ServerOptions,
} from "socket.io-stock";
export { type AdapterOptions, createAdapter } from "./create-adapter";
export { Server } from "./server";
export type { TidingsOptions } from "./options";
