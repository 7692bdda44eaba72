// The clients of traffic.mjs. Each records the numbered events of its user.
import http from "node:http";
import https from "node:https";
import { EventSource } from "eventsource";
import { io } from "socket.io-client";

const REOPEN_DELAY_MS = 2000;
const ANSWER_TIMEOUT_MS = 10_000;
// Shared, so that clients resume TLS sessions. Full handshakes would occupy this process.
const AGENTS = { "http:": createAgent(http), "https:": createAgent(https) };

/** Returns an agent that reuses connections, as a browser does. */
function createAgent({ Agent }) {
  const agent = new Agent({ keepAlive: true });
  // After a reset of a reused socket, `errorHandler` of xmlhttprequest-ssl starts a retry that it never sends.
  agent.reuseSocket = (socket, request) => {
    Agent.prototype.reuseSocket.call(agent, socket, request);
    request.reusedSocket = false;
  };
  return agent;
}

class Client {
  received = [];
  /** Rejections after which the client does not retry. */
  errors = [];
  /** Connects and disconnects, to explain a failure. */
  log = [];
  subscribed = false;
  recovered = 0;
  /** The first connection has nothing to recover. */
  notRecovered = -1;

  constructor(kind, user) {
    Object.assign(this, { kind, user });
  }

  note(text) {
    this.log.push(`${new Date().toISOString()} after ${this.received.length} events: ${text}`);
  }

  isServed() {
    return this.connected;
  }

  toString() {
    const state = this.connected ? "connected" : "disconnected";
    return [this.constructor.name, this.kind, state, `${this.notRecovered} failed recoveries`, ...this.errors].join(", ");
  }
}

export class SocketClient extends Client {
  constructor(url, user, transports = ["websocket"]) {
    super(`${transports.join("+")} at ${url}`, user);
    const auth = { userId: user.userId, sessionID: user.sessionID };
    this.socket = io(url, { forceNew: true, agent: AGENTS[new URL(url).protocol], transports, auth });
    this.watch(this.socket);
    this.socket.io.on("open", () => {
      for (const event of ["upgrading", "upgrade", "upgradeError"]) this.socket.io.engine.on(event, () => this.note(event));
    });
    this.socket.on("numbered", (number) => this.received.push(number));
    this.socket.on("connect", () => {
      if (this.socket.recovered) this.recovered++;
      else this.notRecovered++;
      if (this.socket.recovered && this.subscribed) return;
      this.socket.emit("subscribe:trades", (reply) => (this.subscribed = reply.ok));
    });
  }

  get connected() {
    return this.socket.connected;
  }

  watch(socket) {
    for (const event of ["connect", "connect_error", "disconnect"]) {
      socket.on(event, (reason = "") => this.note(`${socket.nsp} ${event} ${reason}`));
    }
    socket.on("connect_error", (error) => socket.active || this.errors.push(error.data?.code ?? error.message));
    socket.on("disconnect", (reason) => socket.active || this.errors.push(reason));
  }
}

/** Also joins the namespace of application.mjs. */
export class LinkedClient extends SocketClient {
  constructor(url, user, transports) {
    super(url, user, transports);
    this.linked = this.socket.io.socket("/app", { auth: this.socket.auth });
    this.watch(this.linked);
  }

  get connected() {
    return super.connected && this.linked.connected;
  }

  isServed() {
    return this.connected && this.linked.timeout(ANSWER_TIMEOUT_MS).emitWithAck("echo", true).catch(() => false);
  }
}

export class StreamClient extends Client {
  connected = false;
  #lastId = "";

  constructor(url, user) {
    super(url, user);
    this.#open(url);
  }

  #open(url) {
    const query = new URLSearchParams({ subscribe: "trades", token: this.user.sessionID, resume: this.#lastId });
    const source = new EventSource(`${url}/events?${query}`);
    source.onerror = ({ code }) => {
      this.connected = false;
      this.note(`error ${code}`);
      if (source.readyState !== EventSource.CLOSED) return;
      if (code < 500) this.errors.push(`status ${code}`);
      else setTimeout(() => this.#open(url), REOPEN_DELAY_MS);
    };
    source.onmessage = ({ data, lastEventId }) => {
      const { event, args } = JSON.parse(data);
      this.#lastId = lastEventId || this.#lastId;
      if (event === "numbered") this.received.push(args[0]);
      else this.note(data);
      if (event !== "connect") return;
      this.connected = this.subscribed = true;
      if (args[0].recovered) this.recovered++;
      else this.notRecovered++;
    };
  }
}
