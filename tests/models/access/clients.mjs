// A socket and an event stream, which put all that they receive into `inbox`.
import assert from "node:assert/strict";
import { createSecretKey, randomUUID } from "node:crypto";
import { EventSource } from "eventsource";
import jwt from "jsonwebtoken";
import { once } from "../../clients/lib/check.mjs";
import { createClient } from "../../clients/lib/clients.mjs";
import { SECRET } from "../../clients/lib/tokens.mjs";
import { Memberships } from "./model.mjs";

export const TIMEOUT_MS = 15_000;
const JWT_KEY = createSecretKey(SECRET, "utf8");

class Client {
  inbox = [];
  /** The state that the model expects, as opposed to `isConnected`. */
  isOnline = false;
  canRecover = false;
  memberships = new Memberships();
  /** The rooms at the last disconnect, before any later removal. */
  recordedRooms = [];
  /** Whether a backend has added the socket to a room without a channel. */
  hadUndefinedRoom = false;

  constructor(definition, node, namespace) {
    Object.assign(this, definition, { node, namespace });
  }

  get userId() {
    return this.login.user ?? `anonymous-${this.id}`;
  }

  get auth() {
    const { user, ...claims } = this.login;
    return this.credential === "token" ? { token: jwt.sign({ sub: user, sid: this.device, ...claims }, JWT_KEY) } : { ...this.session };
  }

  async logIn() {
    const { user, ...claims } = this.login;
    this.device = randomUUID();
    if (this.credential === "session") this.session = await this.node.session(user, claims);
  }
}

export class SocketClient extends Client {
  #requestCount = 0;

  get isConnected() {
    return this.socket.connected;
  }

  async connect() {
    const auth = (send) => send({ ...this.auth, [this.kind === "numbered" ? "withRequests" : "withRooms"]: true });
    const target = { url: this.node.url + this.namespace, defer: this.node.defer };
    this.socket ??= createClient(target, auth, { autoConnect: false }).onAny((event, data) => this.inbox.push({ event, data }));
    await once(this.socket.connect(), "connect", TIMEOUT_MS);
    this.id = this.socket.id;
    return { recovered: Boolean(this.socket.recovered) };
  }

  drop() {
    this.socket.io.engine.close();
  }

  request(...args) {
    return this.socket.timeout(TIMEOUT_MS).emitWithAck(...args);
  }

  subscribe({ channel, params, wantsHistory }) {
    const options = { ...(wantsHistory && { all: true }), ...(this.kind === "numbered" && { request: ++this.#requestCount }) };
    return this.request(`subscribe:${channel}`, params, options);
  }
}

export class StreamClient extends Client {
  /** The request in the stream's URL. */
  query;
  #source;
  #lastEventId = "";

  get isConnected() {
    return this.#source.readyState === EventSource.OPEN;
  }

  get canResume() {
    return this.#lastEventId !== "";
  }

  setQuery(request) {
    this.query = request;
    this.#lastEventId = "";
  }

  /** Returns the argument of the event `connect`, or `undefined` if the node refuses the stream. */
  async connect() {
    const source = (this.#source = new EventSource(`${this.node.url}/events?${this.#formatQuery()}`));
    this.node.defer(() => source.close());
    const { greeting, status } = await new Promise((resolve) => {
      setTimeout(resolve, TIMEOUT_MS, { status: "a timeout" }).unref();
      source.onmessage = (message) => {
        const { event, args: [data] } = JSON.parse(message.data);
        this.#lastEventId = event === "disconnect" ? "" : message.lastEventId;
        this.inbox.push({ event, data });
        if (event === "connect") resolve({ greeting: data });
      };
      source.onerror = ({ code }) => {
        // The package sets its timer for a reconnect after this handler.
        queueMicrotask(() => source.close());
        this.#lastEventId = "";
        resolve({ status: code });
      };
    });
    const { excluded, params } = this.query;
    const isInvalid = excluded && params.ids?.some((id) => id.includes(excluded));
    assert.ok(greeting || status === 401 || status === 403 || (isInvalid && status === 400), `the stream failed with ${status}`);
    this.id = greeting?.sid;
    return greeting;
  }

  drop() {
    this.#source.close();
  }

  #formatQuery() {
    const { channel, params: { ids = [], ...others }, wantsHistory } = this.query;
    const { sessionID, token = sessionID } = this.auth;
    const query = new URLSearchParams({ namespace: this.namespace, subscribe: channel, resume: this.#lastEventId, ...(token && { token }) });
    for (const id of ids) query.append(`${channel}.id`, id);
    for (const [name, value] of Object.entries(others)) query.append(`${channel}.${name}`, value);
    if (wantsHistory) query.append(`${channel}.all`, "true");
    return query;
  }
}
