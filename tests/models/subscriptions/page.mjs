// One user's client, token and components.
import { folder } from "../../clients/link/installed.mjs";
import { hs256 } from "../../clients/lib/tokens.mjs";
import { roomNames } from "./backend.mjs";
import { Component } from "./component.mjs";

const { connect } = await import(`${folder}/node_modules/@tidings/client/dist/index.js`);

export class Page {
  mounted = [];
  /** Rooms to which the backend has joined the user. */
  invitations = new Set();
  #components = [];
  #teams = ["a"];
  #everPermitted = new Set(roomNames("team", this.#teams));

  constructor(user, backend, network, log) {
    Object.assign(this, { user, backend, network });
    this.client = connect(network.url, {
      transports: ["websocket"],
      reconnectionDelay: 100,
      reconnectionDelayMax: 500,
      getToken: () => hs256({ sub: user, teams: this.#teams }, { expiresIn: "1h" }).token,
      onError: ({ code }) => log(user, "error", code),
    });
    const { socket } = this.client;
    this.client.onStatus((status) => log(user, status));
    socket.io.on("open", () => {
      socket.io.engine.on("packetCreate", ({ data }) => log(user, ">", data));
      socket.io.engine.on("packet", ({ data }) => log(user, "<", data));
    });
  }

  get violations() {
    if (this.client.status === "logged out") return [`${this.user} was logged out`];
    return this.#components.flatMap(({ violations }) => violations.slice(0, 1));
  }

  mayJoin(room) {
    return !room.startsWith("team:") || roomNames("team", this.#teams).includes(room);
  }

  wasEverPermitted(room) {
    return this.mayJoin(room) || this.#everPermitted.has(room);
  }

  mount(channel, params, history) {
    const component = new Component(this, channel, params, history);
    this.#components.push(component);
    this.mounted.push(component);
  }

  unmount(index) {
    this.mounted.splice(index, 1)[0].unmount();
  }

  /** Unsubscribes and subscribes in one tick, as React's StrictMode does. */
  mountTwice(...args) {
    this.mount(...args);
    this.unmount(-1);
    this.mount(...args);
  }

  changeTeams(teams) {
    this.#teams = teams;
    for (const room of roomNames("team", teams)) this.#everPermitted.add(room);
    this.client.refresh();
  }

  async invite(room) {
    this.invitations.add(room);
    await this.backend.call("POST", `/rooms/${room}/join`, { users: [this.user] });
  }

  loseNetwork(durationMs) {
    this.network.cut(durationMs);
  }

  reconnectWithoutRecovery() {
    this.client.socket.disconnect().connect();
  }
}
