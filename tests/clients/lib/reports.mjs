// A backend that follows a hook's reports, and a member that follows a room's presence, as the manual says.
import { allowAll, serveJson } from "./json-server.mjs";

export const ROOM_EVENTS = ["room-occupied:*", "room-empty:*", "user-joined:*", "user-left:*"];
const STARTS = ["connect", "room-occupied", "user-joined"];

/** Sets whether `item` is in `set`. */
const toggle = (set, item, isIn) => (isIn ? set.add(item) : set.delete(item));

export class Backend {
  /** All events, and a line such as `user-joined chat:a ann` for each. */
  events = [];
  lines = [];
  rooms = new Set();
  /** Each is a room, a space and a user. */
  members = new Set();
  users = new Set();
  sockets = new Set();
  /** The status of all responses. Events count only with 200. */
  status = 200;

  /** Starts the server. `config` then has the hook's settings. */
  async start(defer, events = ["connect", "disconnect", ...ROOM_EVENTS]) {
    const url = await serveJson(defer, async (_, body) => {
      if (this.status === 200) for (const event of JSON.parse(body).events) this.#apply(event);
      return [this.status, (await this.respond?.(body)) ?? allowAll(body)];
    });
    this.config = `hooks = [{ url = "${url}", events = ${JSON.stringify(events)}, secret = "the secret of a hook in a test" }]\n`;
    return this;
  }

  #apply(event) {
    const { room, user, socket, others } = event;
    const [kind] = event.event.split(":");
    const isStart = STARTS.includes(kind);
    this.events.push(event);
    this.lines.push([kind, room, user, others].filter((it) => it !== undefined && it !== null).join(" "));
    if (kind.startsWith("room-")) toggle(this.rooms, room, isStart);
    else if (kind.startsWith("user-")) toggle(this.members, `${room} ${user}`, isStart);
    else {
      const lastConnect = this.events.findLast((it) => it.event === "connect" && it.socket === socket);
      const isOutdated = !isStart && lastConnect?.seq > Number(event.id.split(":")[1]);
      if (!isOutdated) toggle(this.sockets, socket, isStart);
      toggle(this.users, user, isStart || others);
    }
  }

  /** Lists a channel's occupied rooms. Returns a function that combines them with the reports since before the request. */
  async followFromNow(node, channel) {
    const [firstEvent, listed] = [this.events.length, []];
    for (let after = ""; after !== null; ) {
      const page = await node.api("GET", `/channels/${channel}/occupied?limit=2${after && `&after=${after}`}`);
      listed.push(...page.rooms);
      after = page.next;
    }
    return () => {
      const rooms = new Set(listed);
      for (const { event, room } of this.events.slice(firstEvent)) {
        if ([`room-occupied:${channel}`, `room-empty:${channel}`].includes(event)) toggle(rooms, room, event.startsWith("room-occupied"));
      }
      return rooms;
    };
  }
}

/** Returns a map from each room to what `socket` knows of it: its `users`, and its `states` by socket id. */
export function followPresence(socket) {
  const lists = new Map();
  const applyStates = ({ room, states = [] }) => {
    for (const { socket: id, state } of states) {
      if (state === null) lists.get(room)?.states.delete(id);
      else lists.get(room)?.states.set(id, state);
    }
  };
  socket.on("presence:here", (list) => {
    lists.set(list.room, { users: new Set(list.users), states: new Map() });
    applyStates(list);
  });
  socket.on("presence:state", applyStates);
  socket.on("presence:join", ({ room, user }) => lists.get(room)?.users.add(user));
  socket.on("presence:leave", ({ room, user }) => lists.get(room)?.users.delete(user));
  socket.on("presence:update", ({ room, joined = [], left = [] }) => {
    for (const user of [...joined, ...left]) if (lists.has(room)) toggle(lists.get(room).users, user, joined.includes(user));
  });
  socket.on("disconnect", () => lists.clear());
  return lists;
}
