// The user of one call: its clients at the node `home`, and the probes that show what the call did to them.
// The probes use only that node, so they work while the called node is faulty.
import assert from "node:assert/strict";
import jwt from "jsonwebtoken";
import { until } from "../../clients/lib/check.mjs";
import { createClient, outcomeOf } from "../../clients/lib/clients.mjs";
import { JWT_SECRET, TIMEOUT_MS, waitUntil } from "./cluster.mjs";

let userCount = 0;

export class User {
  /** Also names the user's rooms. The fixed length keeps one id from containing another. */
  id = `U${String((userCount += 1)).padStart(5, "0")}`;
  /** The credentials of the user's clients. */
  auth;
  socket;
  /** Outlasts a disconnect, unlike `socket.id`. */
  socketId;
  /** The name and first argument of each event that `socket` has received. */
  events = [];
  #disconnectReason;
  #sockets = [];

  constructor(home) {
    this.home = home;
  }

  /** Calls the API of the user's node, and retries after a 503. Returns the response's body. */
  api(method, path, body) {
    return waitUntil(`the client's node serves ${method} ${path}`, async () => {
      const response = await this.home.request(method, `/api/v1${path}`, body);
      const text = await response.text();
      assert.ok(response.ok || response.status === 503, `${method} ${path} at the client's node: ${response.status} ${text}`);
      return response.ok && JSON.parse(text || "{}");
    });
  }

  async createSession(claims) {
    const { sessionID } = await this.api("POST", "/sessions", { userId: this.id, claims });
    this.auth = { userId: this.id, sessionID };
  }

  createToken(device) {
    this.auth = { token: jwt.sign({ sub: this.id, sid: device }, JWT_SECRET, { expiresIn: "1h" }) };
  }

  /** Connects a new client, and subscribes it to the user's room in each of `channels`. */
  async connect(...channels) {
    if (!this.auth) await this.createSession();
    await waitUntil("the client has subscribed", async () => {
      assert.equal(await this.logIn(), "connected");
      for (const channel of channels) if (!(await this.subscribe(channel))) return false;
      return true;
    });
  }

  /** Replaces `socket`, and retries while the node is unavailable. Returns the outcome. */
  logIn() {
    return waitUntil("the client's node decides on the login", async () => {
      const socket = createClient(this.home, this.auth);
      this.socket?.off().close();
      this.#sockets.push(socket);
      [this.socket, this.events, this.#disconnectReason] = [socket, [], undefined];
      socket.onAny((event, data) => this.events.push({ event, data }));
      socket.on("disconnect", (reason) => (this.#disconnectReason = reason));
      const outcome = await outcomeOf(socket);
      this.socketId = socket.id;
      return outcome !== "unavailable" && outcome;
    });
  }

  /** Returns false if the client must try again, as during a failover. */
  async subscribe(channel, ...options) {
    const params = channel === "watchlist" ? { symbol: this.id } : { id: this.id };
    const reply = await this.socket.timeout(TIMEOUT_MS).emitWithAck(`subscribe:${channel}`, params, ...options).catch(() => undefined);
    if (!reply || reply.error?.code === "unavailable") return false;
    assert.equal(reply.joined?.length, 1, JSON.stringify(reply));
    return true;
  }

  /** Emits a note to the user's room with this prefix. Without one, emits a live note to `socket`. */
  emit(prefix, data) {
    const room = prefix ? `${prefix}:${this.id}` : this.socketId;
    return this.api("POST", "/emit", { room, event: "note", data, id: `${room} ${data}` });
  }

  get notes() {
    return this.events.filter(({ event }) => event === "note").map(({ data }) => data);
  }

  /** Waits for `condition`, which cannot come true once the client is disconnected. */
  async waitFor(what, condition) {
    await until(what, () => condition() || this.socket.disconnected, TIMEOUT_MS);
    assert.ok(condition(), `the client was disconnected (${this.#disconnectReason}) before ${what}`);
  }

  /** Waits for `condition`, and reconnects as a browser would. Returns false if the client is told that it has not recovered. */
  async recoversUntil(what, condition) {
    for (;;) {
      await until(what, () => condition() || this.socket.disconnected, TIMEOUT_MS);
      if (condition()) return true;
      await waitUntil("the client reconnects", async () => (await outcomeOf(this.socket.connect())) === "connected");
      if (!this.socket.recovered) return false;
    }
  }

  /** Returns whether an event to the user's room with this prefix reaches the client, or nothing if it has not recovered. */
  async receivesFrom(prefix, { mayReconnect = false } = {}) {
    await this.emit(prefix, "probe");
    // The marker cannot overtake the probe: both are live, or both rooms share a slot.
    await this.emit(prefix === "chat" ? "trades" : undefined, "marker");
    const hasMarker = () => this.notes.includes("marker");
    if (!mayReconnect) await this.waitFor("the marker arrives", hasMarker);
    else if (!(await this.recoversUntil("the marker arrives", hasMarker))) return undefined;
    return this.notes.includes("probe");
  }

  async assertDisconnected() {
    await this.emit(undefined, "probe");
    await this.waitFor("the client is disconnected", () => this.socket.disconnected || this.notes.includes("probe"));
    assert.deepEqual(this.notes, [], "the client is still connected, and got a later event");
  }

  async assertLoggedOut() {
    await this.assertDisconnected();
    assert.notEqual(await this.logIn(), "connected", "the client can log in again");
  }

  /** Makes `close` close another client too. */
  closeWith(socket) {
    this.#sockets.push(socket);
  }

  close() {
    for (const socket of this.#sockets) socket.close();
  }
}
