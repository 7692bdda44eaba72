// A real client that records its timeline.
import { createSecretKey } from "node:crypto";
import jwt from "jsonwebtoken";
import { io } from "socket.io-client";
import { JWT_SECRET } from "./setup.mjs";

const JWT_KEY = createSecretKey(JWT_SECRET, "utf8");

// By default, `ws` inflates ten messages at a time in the whole process. On a busy machine, hundreds of clients
// would each get one message every few seconds.
const perMessageDeflate = { threshold: 1024, concurrencyLimit: Infinity };

export class Client {
  timeline = [];
  /** The last socket id, which backends can still name while the client is offline. */
  id;
  connectionCount = 0;

  /** `execution` supplies the global names, and the index of the running step. */
  constructor(definition, execution) {
    Object.assign(this, definition, { execution, userId: execution.globalName(definition.user) });
  }

  async logIn(node) {
    if (this.login === "session") this.auth = await node.session(this.userId);
    else this.auth = { token: jwt.sign({ sub: this.userId, sid: this.name }, JWT_KEY, { expiresIn: "1h" }) };
  }

  /** Returns "new", "recovered", "refused", or "closed" if the client should retry. */
  connect(node) {
    const previous = this.socket;
    const options = { auth: this.auth, transports: [this.transport], forceNew: true, reconnection: false, perMessageDeflate };
    const socket = (this.socket = io(node.url, options));
    // A socket cannot change its URL, so the new one takes over the state for recovery.
    Object.assign(socket, { _pid: previous?._pid, _lastOffset: previous?._lastOffset });
    this.connectionCount += 1;
    socket.on("note", ({ id }) => this.record("event", { id }));
    socket.on("rooms:lost", ({ rooms }) => this.record("rooms:lost", { rooms: rooms.map(this.execution.localName) }));
    return new Promise((resolve) => {
      socket.on("connect", () => {
        this.id = socket.id;
        this.record("connect", { recovered: socket.recovered });
        resolve(socket.recovered ? "recovered" : "new");
      });
      socket.on("connect_error", ({ message }) => {
        this.record("connect_error", { message });
        resolve(socket.active ? "closed" : "refused");
      });
      socket.on("disconnect", (reason, details) => {
        this.record("disconnect", { reason, cause: details?.context?.reason || undefined });
        resolve("closed");
      });
    });
  }

  get isConnected() {
    return this.socket?.connected ?? false;
  }

  /** Loses the connection, but may recover. */
  drop() {
    this.socket.io.engine.close();
  }

  close() {
    this.socket?.off().disconnect();
  }

  /** Returns the acknowledgement, or `undefined` if the connection ends first. */
  async request(event, argument) {
    if (!this.socket.connected) return undefined;
    const response = await this.socket.emitWithAck(event, argument).catch(() => undefined);
    if (response) this.record("ack", { event, error: response.error?.code });
    return response;
  }

  record(type, fields) {
    const { index } = this.execution;
    this.timeline.push({ type, ...fields, index, connection: this.connectionCount, at: performance.now() });
  }
}
