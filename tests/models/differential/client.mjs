// One client of a program: a connection of socket.io-client, with a socket for each namespace.
import { Agent } from "node:http";
import { Manager } from "socket.io-client";
import { MARKER_NAMESPACE } from "./application.mjs";
import { execute } from "./program.mjs";

// The old client would prefer Node.js's own WebSocket to `ws`, and then could neither send headers nor be cut off.
delete globalThis.WebSocket;
const { default: oldClient } = await import("socket.io-client-2");

export class Client {
  /** Whether the connection is open, as the client and as its server see it. */
  isOpen = false;
  isOpenOnServer = false;
  /** The index of the server that has or last had the connection. */
  server = 0;
  /** The latest marker of each server that this client has returned. */
  markers = [];
  connectionCount = 0;
  #sockets = new Map();
  #agent = new Agent({ keepAlive: true });

  constructor(run, index, { path, parser }) {
    const { transports, reply } = run.program.clients[index];
    Object.assign(this, { run, index, reply, name: `client ${index}` });
    this.manager = this.createManager({
      autoConnect: false,
      reconnection: false,
      agent: this.#agent,
      withCredentials: true,
      query: { client: index, text: "é &+" },
      extraHeaders: { "x-test": "a, b" },
      transports,
      path,
      parser,
    });
    this.manager.on("close", () => {
      if (this.isOpen) run.trace.record(`connection of ${this.name}`, "closed");
      this.isOpen = false;
      run.notify();
    });
    this.markerSocket = this.manager.socket(MARKER_NAMESPACE);
    this.markerSocket.on("marker", (server, marker) => this.markerSocket.emit("marker", server, marker));
    this.markerSocket.on("connect", () => run.notify());
    this.markerSocket.on("connect_error", (error) => this.record("failed to open", error));
  }

  createManager(options) {
    return new Manager(options);
  }

  get isClosed() {
    return !this.isOpen && !this.isOpenOnServer;
  }

  /** Opens the connection, and waits for its upgrade if there will be one. */
  async open(url) {
    // Sockets that lost their connection would otherwise all reconnect at once.
    for (const socket of this.#sockets.values()) socket.disconnect();
    this.manager.uri = url;
    this.connectionCount += 1;
    this.isOpen = true;
    this.markerSocket.sendBuffer = [];
    this.connectFirstSockets();
    const { engine } = this.manager;
    let willUpgrade = false;
    engine.on("handshake", ({ upgrades, pingInterval, pingTimeout, maxPayload }) => {
      willUpgrade = upgrades.includes("websocket") && engine.transports.includes("websocket");
      this.record("handshake", { upgrades, pingInterval, pingTimeout, maxPayload });
    });
    engine.on("upgrade", () => this.run.notify());
    const isReady = () => this.markerSocket.connected && (!willUpgrade || engine.transport.name === "websocket");
    await this.run.until(isReady, `${this.name} to connect`);
    const cookies = [...(engine._cookieJar?.cookies ?? [])].map(([name, { value }]) => [name, value === engine.id]);
    // An old client connects to the main namespace meanwhile, which may end before or after this.
    const details = { cookies, extensions: engine.transport.ws?.extensions };
    this.run.trace.record(`transport of ${this.name}`, "open", engine.transport.name, details);
  }

  connectFirstSockets() {
    this.markerSocket.connect();
  }

  /** Closes the connection with Engine.IO's close packet or WebSocket's closing handshake. */
  close() {
    if (this.isOpen) this.manager.engine.close();
  }

  /** Cuts a WebSocket off. A server would notice the loss of a polling client only by a timeout. */
  drop() {
    const webSocket = this.isOpen && this.manager.engine.transport.ws;
    if (webSocket) webSocket.terminate();
    else this.close();
  }

  destroy() {
    this.drop();
    this.#agent.destroy();
  }

  socket(nsp) {
    if (!this.#sockets.has(nsp)) this.#sockets.set(nsp, this.#createSocket(nsp));
    return this.#sockets.get(nsp);
  }

  #createSocket(nsp) {
    const socket = this.manager.socket(nsp);
    socket.on("connect", () => this.record(`${nsp} connect`, socket.id, { recovered: socket.recovered }));
    socket.on("connect_error", (error) => this.record(`${nsp} connect_error`, error));
    socket.on("disconnect", (reason) => {
      // A polling client sees an error instead of the close packet if it has a request in flight.
      const isPolling = this.manager.engine.transport.name === "polling";
      this.record(`${nsp} disconnect`, isPolling && reason === "transport error" ? "transport close" : reason);
    });
    this.onAny(socket, (...event) => {
      this.run.trace.recordEvent(this.name, `${nsp} event`, event);
      if (typeof event.at(-1) === "function") execute(this.reply, { ack: event.at(-1), args: event.slice(1, -1) });
    });
    return socket;
  }

  onAny(socket, listener) {
    socket.onAny(listener);
  }

  record(what, ...values) {
    this.run.trace.record(this.name, what, ...values);
  }
}

/** A client of Socket.IO 2, which speaks Engine.IO 3. */
export class OldClient extends Client {
  createManager(options) {
    return new oldClient.Manager(options);
  }

  /** The server connects such a client to the main namespace without being asked. */
  connectFirstSockets() {
    super.connectFirstSockets();
    this.socket("/").connect();
  }

  onAny(socket, listener) {
    socket.onevent = ({ data, id }) => listener(...data, ...(id === undefined ? [] : [socket.ack(id)]));
    socket.on("error", (error) => this.record(`${socket.nsp} error`, error));
  }
}
