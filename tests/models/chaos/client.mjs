// A user's socket.io-client, which reconnects through the load balancer and notes what it receives.
import { io } from "socket.io-client";
import { now, sleep, withTime } from "./support.mjs";

const CHANNELS = ["trades", "orders", "alerts", "jobs"];
const RETRY_DELAY_MS = 300;
const TIMEOUT_MS = 5000;
const CONNECT_PACKET = 0;

export class Client {
  /**
   * By channel, the acknowledged subscriptions since the last `recovered: false`. Each has the
   * events that were `emitted` to it, and the payloads `received`, in order.
   */
  subscriptions = new Map();
  /** The connections that ended against the client's will: `{ at, machine }`. */
  disconnects = [];
  recoveries = 0;
  failedRecoveries = 0;
  isAway = true;
  /** All that happened to this user, to explain a failure. */
  timeline = [];
  /** Whether a connection is open or being opened. */
  #isActive = false;
  /** Whether the node offered recovery for the last connection. */
  #isRecoverable = false;

  constructor(auth, fleet) {
    this.name = auth.userId;
    this.fleet = fleet;
    this.socket = io("http://127.0.0.1", {
      auth,
      forceNew: true,
      autoConnect: false,
      reconnection: false,
      transports: ["websocket"],
      timeout: TIMEOUT_MS,
    });
    this.socket.on("connect", () => this.#onConnect());
    this.socket.on("connect_error", (error) => this.#onClose(error.data?.code ?? error.message));
    this.socket.on("disconnect", (reason) => {
      if (!this.isAway) this.disconnects.push({ at: now(), machine: this.machine });
      this.#onClose(reason);
    });
    this.socket.io.on("packet", ({ type, data }) => {
      // Deferred, so that `#onConnect` still sees the value of the previous connection.
      if (type === CONNECT_PACKET) queueMicrotask(() => (this.#isRecoverable = Boolean(data.pid)));
    });
    for (const channel of CHANNELS) {
      this.socket.on(channel, (payload) => {
        this.record(`received ${payload}`);
        this.subscriptions.get(channel)?.received.push(payload);
      });
    }
  }

  get isSubscribed() {
    return this.socket.connected && this.subscriptions.size === CHANNELS.length;
  }

  record(line) {
    this.timeline.push(withTime(line));
  }

  /** Loses the network until `comeOnline` is called. */
  goAway() {
    this.isAway = true;
    this.socket.io.engine.close();
  }

  comeOnline() {
    this.isAway = false;
    this.#connect();
  }

  async #connect() {
    const machine = await this.fleet.route();
    if (this.isAway || this.#isActive) return;
    this.#isActive = true;
    this.machine = machine;
    this.socket.io.uri = `http://${machine.address}:8080`;
    this.socket.connect();
    // Leaves a paused node quickly, whatever its `ping_timeout`.
    this.socket.io.engine.once("handshake", (handshake) => (handshake.pingTimeout = TIMEOUT_MS));
  }

  #onConnect() {
    this.record(`connected to ${this.machine}, recovered: ${this.socket.recovered}`);
    this.connectedAt = now();
    if (this.socket.recovered) this.recoveries += 1;
    else {
      if (this.#isRecoverable) this.failedRecoveries += 1;
      this.subscriptions.clear();
    }
    CHANNELS.forEach((channel) => this.#subscribe(channel, this.connectedAt));
  }

  #onClose(reason) {
    this.record(`disconnected from ${this.machine}: ${reason}`);
    // An application's client would not reconnect by itself now.
    if (!this.socket.active) throw new Error(`${this.machine} logged ${this.name} out: ${reason}`);
    this.#isActive = false;
    setTimeout(() => this.#connect(), RETRY_DELAY_MS);
  }

  async #subscribe(channel, connectedAt) {
    const isSameConnection = () => this.socket.connected && this.connectedAt === connectedAt;
    while (isSameConnection() && !this.subscriptions.has(channel)) {
      const request = this.socket.timeout(TIMEOUT_MS).emitWithAck(`subscribe:${channel}`);
      const response = await request.catch(String);
      this.record(`subscribe:${channel}: ${JSON.stringify(response)}`);
      if (response.ok) this.subscriptions.set(channel, { emitted: [], received: [] });
      else await sleep(RETRY_DELAY_MS);
    }
  }
}
