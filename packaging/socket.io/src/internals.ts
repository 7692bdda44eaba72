import type { IncomingMessage, Server as HttpServer, ServerResponse } from "node:http";
import type { Namespace, Server, Socket } from "socket.io-stock";
import type { Session } from "socket.io-adapter";
import type { ForeignEngine } from "./bound-engine";
import type { Connection } from "./connection";
import type { Engine } from "./engine";

/**
 * What of Socket.IO 4.8 is used though it is not public: the package asks for that version, and tests run
 * against it.
 */

/** Answers for pages of other origins. */
export type Cors = (request: IncomingMessage, response: ServerResponse, next: () => void) => void;

/** What `Server` has inside. */
export interface InsideServer {
  engine: Engine | ForeignEngine | undefined;
  eio: Engine | undefined;
  httpServer: HttpServer;
  _nsps: Map<string, Namespace>;
  _connectTimeout: number;
  _serveClient: boolean;
  onconnection(client: object): void;
  attachServe(server: HttpServer): void;
  encoder: { encode(packet: unknown): (string | Buffer)[] };
}

/** One client in all its namespaces. */
export interface InsideClient {
  conn: Connection;
}

/** What `Namespace` has inside. */
export interface InsideNamespace {
  _ids: number;
  _preConnectSockets: Map<string, Socket>;
  _createSocket(client: InsideClient, auth: Record<string, unknown>): Promise<Socket>;
}

/** What `Socket` has inside. */
export interface InsideSocket {
  id: string;
  pid: string | undefined;
  client: InsideClient;
  _onclose(reason: string): void;
  notifyOutgoingListeners(packet: unknown): void;
}

/** How `Socket` is made. */
export type SocketClass = new (
  nsp: Namespace,
  client: InsideClient,
  auth: Record<string, unknown>,
  previous?: Session,
) => Socket;

/** Who may come, by an option of Engine.IO. */
export type AllowRequest = (
  request: IncomingMessage,
  answer: (error: string | null | undefined, success: boolean) => void,
) => void;

/** A public class seen from inside. */
export function inside(server: Server): InsideServer;
export function inside(namespace: Namespace): InsideNamespace;
export function inside(socket: Socket): InsideSocket;
export function inside(it: unknown): unknown {
  return it;
}
