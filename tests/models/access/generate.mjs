// PURE: draws a seed's settings, clients and steps. A space in a name stands for the seed's separator.
import { Random } from "../../clients/lib/random.mjs";
import { grantedRooms } from "./rules.mjs";

export const ROLES = ["staff", "customer"];
export const CLIENT_EVENTS = ["change", "typing"];
const ownedPatterns = (owner) => ["", " x", " d {id}", " d {id}", " d {id} x"].map((rest) => owner + rest);
/** Patterns that may overlap in valid settings, and values that reach from one into another. */
const FAMILIES = {
  open: { patterns: ["{id}", "{id}", "{id} x", "y {id}", "y x", "{id} {part}"], ids: ["1", "1", "1 x", "y 1", "y x", "y", "x"] },
  shared: { patterns: ["{id}"], ids: ["1", "1", "1 x"] },
  tenant: { patterns: ownedPatterns("{org}"), ids: ["1", "1 x"] },
  personal: { patterns: ownedPatterns("{user}"), ids: ["1", "1 x"] },
  supervised: { patterns: ["{org}", "{org}", "{id}"], ids: ["a", "b"] },
};
const ORGS = ["a", "a", "a", "a", "b", "a x", "a d 1"];

export class Generator {
  #channelCount = 0;

  constructor(seed) {
    const random = (this.random = new Random(seed));
    this.prefix = `s${seed}`;
    this.separator = random.pick([..."::.-/_@="]);
    // By default, a client's value cannot have the separator.
    this.excluded = random.chance(0.4) ? this.separator : "";
    this.family = random.pick(["open", "open", "tenant", ...Object.keys(FAMILIES)]);
    // A linked namespace has no hooks, guests or numbered requests.
    this.isLinked = random.chance(0.3);
    // Without a recoverable channel, the server's `connectionStateRecovery` replaces the node's recovery.
    this.serverRecovers = this.isLinked && random.chance(0.6);
    this.roomClass = this.serverRecovers ? "live" : random.pick(["live", "recoverable", "recoverable", "conflated"]);
    this.hasPresence = this.roomClass !== "conflated" && random.chance(0.4);
    // A reload cannot add or remove a channel whose rooms have both state and members.
    this.isStateless = this.roomClass === "live" && !this.hasPresence;
  }

  #separate = (name) => name.replaceAll(" ", this.separator);
  #drawValues = (choices) => [...new Set(this.random.list(1, 2, () => this.#separate(this.random.pick(choices))))];

  drawSettings() {
    const channels = this.random.list(2, 4, () => this.#drawChannel("r"));
    if (this.isLinked) return { channels, hooks: [] };
    return { channels, hooks: this.random.chance(0.05) ? [`subscribe:${this.prefix}c*`] : channels.flatMap((it) => this.#drawHooks(it)) };
  }

  drawEditedSettings(settings) {
    const { random, isStateless } = this;
    const channels = settings.channels.map((it) => (random.chance(0.4) ? { ...it, ...this.#drawRights(it.pattern) } : it));
    if (isStateless && random.chance(0.4)) channels.shift();
    if (random.chance(0.5)) channels.push(this.#drawChannel(isStateless ? "r" : "n"));
    if (this.isLinked) return { channels, hooks: [] };
    const added = random.pick([[], [], this.#drawHooks(channels.at(-1)), this.#drawHooks(random.pick(channels)), ["connect"]]);
    return { channels, hooks: [...new Set([...settings.hooks, ...added])] };
  }

  #drawChannel(root) {
    const pattern = this.#separate(`${this.prefix}${root} ${this.random.pick(FAMILIES[this.family].patterns)}`);
    return { name: `${this.prefix}c${this.#channelCount++}`, pattern, excluded: this.excluded, ...this.#drawRights(pattern) };
  }

  #drawRights(pattern) {
    const { random } = this;
    const isOwned = /\{(user|org)\}/.test(pattern);
    const role = random.chance(0.3) || (this.family === "supervised" && !isOwned) ? random.pick(ROLES) : undefined;
    return {
      role,
      guests: !this.isLinked && !role && !isOwned && random.chance(0.4),
      history: this.roomClass === "recoverable" && random.chance(0.7),
      events: CLIENT_EVENTS.filter(() => this.roomClass !== "conflated" && random.chance(0.4)),
    };
  }

  #drawHooks({ name }) {
    return ["subscribe", "snapshot"].filter((kind) => this.random.chance(kind === "subscribe" ? 0.35 : 0.2)).map((kind) => `${kind}:${name}`);
  }

  #drawClaims() {
    return { role: this.random.pick(ROLES), orgs: this.#drawValues(ORGS) };
  }

  drawClients() {
    const { random } = this;
    const users = ["ann", "ann", random.pick(["bob", "ann x", "ann d 1"])];
    const logins = users.map((user) => ({ user: this.#separate(this.prefix + user), ...this.#drawClaims() }));
    if (!this.isLinked && random.chance(0.5)) logins.push({ orgs: [] });
    return logins.map((login, index) => ({
      name: `client${index}`,
      login,
      kind: this.isLinked ? "plain" : random.pick(index === 0 ? ["plain", "numbered"] : ["plain", "numbered", "stream"]),
      credential: login.user && random.pick(["token", "token", "session"]),
    }));
  }

  drawRequest({ name, pattern, excluded, history }) {
    const { random } = this;
    const params = {};
    if (pattern.includes("{id}")) params.ids = this.#drawValues(FAMILIES[this.family].ids);
    if (pattern.includes("{part}")) params.part = random.pick(["1", "x"]);
    if (pattern.includes("{org}") && (params.ids || random.chance(0.5))) params.org = this.#drawValues(ORGS)[0];
    return { channel: name, pattern, excluded, params, wantsHistory: random.chance(history ? 0.6 : 0.03) };
  }

  /** Returns a step that the client can take. `rooms` are those that any request has named. */
  drawStep(settings, client, rooms) {
    const { random } = this;
    const { isOnline, login, credential, memberships } = client;
    const isStream = client.kind === "stream";
    const canRequest = isOnline && !isStream;
    const isMember = memberships.rooms.length > 0;
    const request = this.drawRequest(random.pick(settings.channels));
    const refusing = random.pick([undefined, undefined, undefined, "subscribe", "snapshot"]);
    const ownRoom = random.pick(memberships.rooms);
    const room = ownRoom && random.chance(0.7) ? ownRoom : random.pick(rooms);
    const event = random.pick(CLIENT_EVENTS);
    const claims = credential === "token" && random.chance(0.7) ? this.#drawClaims() : {};
    const manner = random.pick(["direct", "direct", "unacknowledged", "delayed", "interrupted"]);
    const canResume = !isStream || (client.canResume && settings.channels.some(({ name }) => name === client.query.channel));
    const canLeave = canRequest && grantedRooms(settings, login, request).some((it) => memberships.has(it));
    const viaServer = this.isLinked && isOnline && random.chance(0.7);
    const user = this.prefix + random.pick(["ann", "bob"]);
    return random.weighted(
      [canRequest && 8, () => ({ type: "subscribe", request, refusing, manner })],
      [isStream && (isMember ? 1 : 8), () => ({ type: "openStream", request, refusing })],
      [canLeave && 3, () => ({ type: "unsubscribe", request })],
      [canRequest && Boolean(room) && this.roomClass !== "conflated" && (isMember ? 6 : 1), () => ({ type: "send", room, event })],
      [canRequest && isMember && credential === "token" && 3, () => ({ type: "refresh", claims })],
      [canRequest && Boolean(room) && (viaServer ? 3 : 1), () => ({ type: "join", room, viaServer })],
      [isMember && (viaServer ? 12 : 1), () => ({ type: "remove", room: ownRoom, viaServer })],
      [isOnline && (isMember || this.serverRecovers) && 4, () => ({ type: "drop" })],
      [!isOnline && canResume && 8, () => ({ type: "reconnect", claims, refusing })],
      [!isOnline && !isStream && Boolean(credential) && user !== login.user && 3, () => ({ type: "switchUser", user })],
      [canRequest && Boolean(credential) && 1, () => ({ type: "fillQuota" })],
      [isMember && Boolean(credential) && (isOnline ? 0.3 : 2), () => ({ type: "logOut", isEverywhere: random.chance(0.3) })],
    );
  }
}
