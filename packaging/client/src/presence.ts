// Builds the list of members from presence events.

export interface Member<Claims = Record<string, unknown>> {
  user: string;
  /** The channel's `presence_claims`, if the user has any. */
  claims?: Claims;
}

/** The fields of all presence events. */
interface PresenceData<Claims> {
  room: string;
  user: string;
  count?: number;
  users?: string[];
  joined?: string[];
  left?: string[];
  claims?: Claims & Record<string, Claims>;
}

/** For each room, its listed users and the number of all. */
export type Lists<Claims> = ReadonlyMap<string, { members: Member<Claims>[]; count: number }>;

/** Returns the lists after a presence event. Changes that precede a room's list are part of it. */
export function applyPresence<Claims>(lists: Lists<Claims>, name: string, data: PresenceData<Claims>): Lists<Claims> {
  const list = name === "presence:here" ? { members: [], count: 0 } : lists.get(data.room);
  if (!list) return lists;
  const listed = (data.users ?? data.joined ?? []).map((user) => ({ user, claims: data.claims?.[user] }));
  const joined = name === "presence:join" ? [{ user: data.user, claims: data.claims }] : listed;
  const left = name === "presence:leave" ? [data.user] : (data.left ?? []);
  const members = [...list.members.filter(({ user }) => !left.includes(user)), ...joined];
  return new Map(lists).set(data.room, { members, count: data.count ?? list.count + joined.length - left.length });
}

/** Returns the distinct members of all rooms, ordered by user id. `count` includes unlisted users. */
export function membersOf<Claims>(lists: Lists<Claims>): { members: Member<Claims>[]; count: number } {
  const rooms = [...lists.values()];
  const byUser = new Map(rooms.flatMap(({ members }) => members).map((member) => [member.user, member]));
  const unlisted = rooms.reduce((sum, { members, count }) => sum + count - members.length, 0);
  return { members: [...byUser.values()].sort((a, b) => (a.user < b.user ? -1 : 1)), count: byUser.size + unlisted };
}
