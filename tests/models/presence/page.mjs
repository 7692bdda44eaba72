// A page that keeps its connection, rooms and states as it wants them, through any node that works.
import { sleep } from "../../clients/lib/check.mjs";
import { createClient, outcomeOf, reconnect } from "../../clients/lib/clients.mjs";
import { followPresence } from "../../clients/lib/reports.mjs";
import { hs256 } from "../../clients/lib/tokens.mjs";

const TIMEOUT_MS = 6000;
const UNKNOWN = Symbol("unknown");

export class Page {
  /** The state that the page wants in each of its rooms, or `null`. */
  wanted = new Map();
  isOpen = true;
  /** The same, as far as the node has acknowledged it. */
  #confirmed = new Map();

  constructor(user, pickNode, log) {
    Object.assign(this, { user, pickNode, log });
    this.#run();
  }

  get isSettled() {
    return Boolean(this.socket?.connected) && !this.#outdatedRoom();
  }

  /** Cuts the connection. The page recovers at any node. */
  interrupt() {
    this.socket?.io.engine?.close();
  }

  close() {
    this.isOpen = false;
    this.interrupt();
  }

  async #run() {
    while (this.isOpen) {
      const room = this.#outdatedRoom();
      if (!this.socket?.connected) await this.#connect();
      else if (room) await this.#update(room).catch(() => this.interrupt());
      await sleep(50);
    }
    this.socket?.close();
  }

  async #connect() {
    const node = this.pickNode();
    const isNew = !this.socket;
    if (isNew) {
      this.socket = createClient(node, hs256({ sub: this.user }));
      this.lists = followPresence(this.socket);
    }
    const outcome = await Promise.race([isNew ? outcomeOf(this.socket) : reconnect(node, this.socket), sleep(TIMEOUT_MS)]);
    const { id, recovered } = this.socket;
    this.log(this.user, "at", node.env.TIDINGS_NODE__NAME, outcome, id, recovered);
    // An acknowledged state is not set again, so a recovery must restore it.
    if (outcome === "connected" && !recovered) this.#confirmed.clear();
    if (outcome !== "connected") {
      this.interrupt();
      this.socket.close().off("connect").off("connect_error");
      await sleep(200);
    }
  }

  #outdatedRoom() {
    return [...this.wanted.keys(), ...this.#confirmed.keys()].find((room) => this.wanted.get(room) !== this.#confirmed.get(room));
  }

  async #update(room) {
    const [[channel, id], state, known] = [room.split(":"), this.wanted.get(room), this.#confirmed.get(room)];
    const request = async (event, argument) => {
      if (!this.socket.connected) throw new Error("disconnected");
      const { error } = await this.socket.timeout(TIMEOUT_MS).emitWithAck(event, argument);
      if (error) throw new Error(error.code);
    };
    this.#confirmed.set(room, UNKNOWN);
    if (state === undefined) {
      await request(`unsubscribe:${channel}`, { id });
      this.#confirmed.delete(room);
      return;
    }
    if (known === undefined || known === UNKNOWN) await request(`subscribe:${channel}`, { id });
    if (channel !== "quote") await request("presence:set", { room, state });
    this.#confirmed.set(room, state);
  }
}
