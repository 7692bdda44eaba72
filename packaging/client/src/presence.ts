// Builds the list of members from presence events.
import type { Member, Members } from "./types.js";

type Claims = Record<string, unknown>;

/** One connection's state. `null` ends it. */
interface StateEntry {
  user: string;
  socket: string;
  state: unknown;
  at: number;
}

/** The fields of all presence events. */
export interface PresenceData {
  room: string;
  user: string;
  count?: number;
  users?: string[];
  joined?: string[];
  left?: string[];
  claims?: Claims & Record<string, Claims>;
  states?: StateEntry[];
}

/** For each room, its listed users, the number of all, and the states by socket. */
export type Lists = ReadonlyMap<string, Members & { states: ReadonlyMap<string, StateEntry> }>;

/** Returns the lists after a presence event. Changes that precede a room's list are part of it. */
export function applyPresence(lists: Lists, name: string, data: PresenceData): Lists {
  const list = name === "presence:here" ? { members: [], count: 0, states: [] } : lists.get(data.room);
  if (!list) return lists;
  const listed = (data.users ?? data.joined ?? []).map((user) => ({ user, claims: data.claims?.[user] }));
  const joined = name === "presence:join" ? [{ user: data.user, claims: data.claims }] : listed;
  const left = name === "presence:leave" ? [data.user] : (data.left ?? []);
  const members = [...list.members.filter(({ user }) => !left.includes(user)), ...joined];
  const states = new Map(list.states);
  for (const entry of data.states ?? []) {
    if (entry.state === null) states.delete(entry.socket);
    else states.set(entry.socket, entry);
  }
  return new Map(lists).set(data.room, { members, states, count: data.count ?? list.count + joined.length - left.length });
}

/** Returns the distinct members of all rooms, each with the newest of its states. `count` includes unlisted users. */
export function membersOf(lists: Lists): Members {
  const rooms = [...lists.values()];
  const byUser = new Map<string, Member>(rooms.flatMap(({ members }) => members).map((member) => [member.user, member]));
  for (const { user, state } of rooms.flatMap(({ states }) => [...states.values()]).sort((a, b) => a.at - b.at)) {
    const member = byUser.get(user);
    if (member) byUser.set(user, { ...member, state });
  }
  const unlisted = rooms.reduce((sum, { members, count }) => sum + count - members.length, 0);
  return { members: [...byUser.values()].sort((a, b) => (a.user < b.user ? -1 : 1)), count: byUser.size + unlisted };
}
