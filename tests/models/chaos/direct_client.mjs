// Clients that bypass the load balancer, to see what one node does.
import { io } from "socket.io-client";
import { withTime } from "./support.mjs";

const TIMEOUT_MS = 5000;
const RETRY_DELAY_MS = 300;

function connect({ address }, auth, namespace = "/") {
  return io(`http://${address}:8080${namespace}`, { auth, forceNew: true, reconnection: false, transports: ["websocket"] });
}

/** Connects once as a new client. Returns `connected`, or the reason why not. */
export async function tryLogin(machine, auth, namespace) {
  const socket = connect(machine, auth, namespace);
  const outcome = await new Promise((resolve) => {
    socket.on("connect", () => resolve("connected"));
    socket.on("connect_error", (error) => resolve(error.data?.code ?? error.message));
    socket.on("disconnect", resolve);
    setTimeout(resolve, TIMEOUT_MS, "timeout");
  });
  socket.close();
  return outcome;
}

/** Always reconnects to the same node, and subscribes only when told to. */
export class DirectClient {
  /** The payloads of all `post` events. */
  received = new Set();
  /** Whether the client got `recovered: false` after its last subscription. */
  wasReset = false;
  timeline = [];

  constructor(machine, auth) {
    this.name = auth.userId;
    this.machine = machine;
    this.socket = connect(machine, auth);
    for (const name of ["post", "rooms:lost"]) {
      this.socket.on(name, (payload) => this.record(`received ${name} ${JSON.stringify(payload)}`));
    }
    this.socket.on("post", (payload) => this.received.add(payload));
    this.socket.on("connect", () => {
      this.record(`connected to ${machine}, recovered: ${this.socket.recovered}`);
      this.wasReset ||= !this.socket.recovered;
    });
    for (const name of ["connect_error", "disconnect"]) {
      this.socket.on(name, (reason) => {
        this.record(`${name}: ${reason}`);
        setTimeout(() => this.socket.active && this.socket.connect(), RETRY_DELAY_MS);
      });
    }
  }

  record(line) {
    this.timeline.push(withTime(line));
  }

  /** Returns whether the node has acknowledged the subscription. */
  async trySubscribe(channel, id) {
    if (!this.socket.connected) return false;
    const request = this.socket.timeout(TIMEOUT_MS).emitWithAck(`subscribe:${channel}`, { ids: [id] });
    const response = await request.catch(String);
    this.record(`subscribe:${channel}: ${JSON.stringify(response)}`);
    const isSubscribed = response.ok && !response.rejected?.length && !response.lost?.length;
    if (isSubscribed) this.wasReset = false;
    return isSubscribed;
  }
}
