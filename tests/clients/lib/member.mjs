// A client in recoverable rooms, whose connection a test can end or stall.
import assert from "node:assert/strict";
import { io } from "socket.io-client";
import { startTap } from "../adapter/support.mjs";
import { once, until } from "./check.mjs";

export const CHAT = `
  auth.mode = "session"
  namespaces = [{ name = "/" }]
  [channels.chat]
  rooms = ["chat:{id}"]
  open = true
  class = "recoverable"
  history = true`;

export const range = (count) => [...Array(count).keys()];

export class Member {
  /** The data of each `note`. */
  received = [];

  /** Connects the user `ann`, and subscribes to `chat:ID` for each id. */
  static async start(defer, node, ...ids) {
    const member = Object.assign(new Member(), { defer, node, auth: await node.session("ann"), tap: await startTap(defer, node.url) });
    await member.connect();
    for (const id of ids) await member.request("subscribe", id);
    return member;
  }

  /** Opens a new connection, whatever the state of the last. Returns whether the client has recovered. */
  async connect() {
    const { _pid, _lastOffset } = this.socket?.off() ?? {};
    const socket = io(this.tap.url, { auth: this.auth, transports: ["websocket"], forceNew: true, reconnection: false });
    this.socket = Object.assign(socket, { _pid, _lastOffset }).on("note", (data) => this.received.push(data));
    this.defer(() => socket.close());
    await once(socket, "connect");
    return socket.recovered;
  }

  async request(verb, id, ...options) {
    assert.equal((await this.socket.emitWithAck(`${verb}:chat`, { id }, ...options)).ok, true);
  }

  async drop() {
    const { id } = this.socket;
    this.socket.io.engine.close();
    await until("the node notices", async () => (await this.node.request("GET", `/api/v1/sockets/${id}`)).status === 404);
  }

  /** Returns the notes so far, behind a live event that leaves the client's cursor as it is. */
  async notes() {
    await Promise.all([once(this.socket, "marker"), this.node.emit(this.socket.id, 0, "marker")]);
    return this.received;
  }
}
