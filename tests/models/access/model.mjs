// PURE: the rooms that a client has, and what granted them.
import { BACKEND, fits, mayRead } from "./rules.mjs";

export class Memberships {
  #grants = new Map();
  /** Rooms that a backend gave without the claims. Checks spare them until the claims permit them. */
  #assigned = new Set();
  /** Rooms that a backend took, which a resumed stream does not regain. */
  removed = new Set();
  /** Rooms that the client entered through a linked server. */
  fromServer = new Set();

  get rooms() {
    return [...this.#grants.keys()];
  }

  has(room) {
    return this.#grants.has(room);
  }

  grantsOf(room) {
    return this.#grants.get(room) ?? [];
  }

  grant(room, channel) {
    this.#grants.set(room, [...this.grantsOf(room), channel]);
    this.#assigned.delete(room);
  }

  assign(settings, login, room) {
    this.grant(room, BACKEND);
    if (!mayRead(settings, login, room, [BACKEND])) this.#assigned.add(room);
  }

  leave(room) {
    this.#grants.delete(room);
    this.fromServer.delete(room);
  }

  remove(room) {
    this.leave(room);
    this.removed.add(room);
  }

  recheck(settings, login) {
    for (const [room, grants] of this.#grants) {
      if (mayStay(settings, login, room, grants)) this.#assigned.delete(room);
      else if (!this.#assigned.has(room)) this.leave(room);
    }
  }

  /** Applies a reload, which spares the rooms that a backend gave. */
  reload(settings, login) {
    for (const [room, grants] of this.#grants) {
      if (!grants.includes(BACKEND) && !mayStay(settings, login, room, grants)) this.leave(room);
    }
  }
}

/** Only a backend's members stay in a room without a channel. */
function mayStay(settings, login, room, grants) {
  const hasGrantor = grants.includes(BACKEND) || settings.channels.some((it) => fits(it, room));
  return hasGrantor && mayRead(settings, login, room, grants);
}
