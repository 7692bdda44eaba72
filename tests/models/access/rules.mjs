// PURE: who may be in a room, and send to it.
//
// Settings are `{channels, hooks}`, and a login is `{user, role, orgs}`. Grants are the names of the
// channels that a client came through. A pattern's owner, `{user}` or `{org}`, is its first variable.

/** The grant of a backend's join, which stands in for every hook. */
export const BACKEND = "backend";
const VARIABLE = /\{(\w+)\}/g;

export const expand = (pattern, valueOf) => pattern.replace(VARIABLE, (_, name) => valueOf(name));
const shapeOf = (pattern) => expand(pattern, () => "*");

/** Returns the variables' values if the room fits. The first variable takes all that it can, but a client's has no `excluded`. */
function match({ pattern, excluded = "" }, room) {
  const group = (name) => `(?<${name}>${name === "id" || name === "part" ? `[^${excluded}]` : "."}+)`;
  const found = room.match(`^${expand(pattern.replaceAll(".", "\\."), group)}$`);
  return found && { ...found.groups };
}

export const isNarrower = (one, other) => shapeOf(one) !== shapeOf(other) && match({ pattern: other }, shapeOf(one)) !== null;

export function ownerIn(channel, room) {
  const values = match(channel, room);
  return values?.user ?? values?.org;
}

/** Returns a room's owner: the one with the fewest colons, then the shortest chosen value, then the shortest id. */
export function ownerOf({ channels }, room) {
  const candidates = channels.flatMap((channel) => {
    const owner = ownerIn(channel, room);
    return owner ? [{ owner, colons: owner.split(":").length, chosen: match(channel, room).id?.length ?? 0 }] : [];
  });
  return candidates.sort((a, b) => a.colons - b.colons || a.chosen - b.chosen || a.owner.length - b.owner.length)[0]?.owner;
}

export const fits = (channel, room) => match(channel, room) !== null;

export const hasHook = ({ hooks }, kind, name) => hooks.some((it) => it === `${kind}:${name}` || (it.startsWith(`${kind}:`) && it.endsWith("*")));
const isGuarded = (settings, name) => hasHook(settings, "subscribe", name) || hasHook(settings, "snapshot", name);
const meetsRequirements = ({ guests, role }, login) => (login.user || guests) && (!role || role === login.role);

/** Returns whether one channel, taken alone, admits a login to a room. */
export function admits(settings, channel, login, room, grants) {
  const values = match(channel, room);
  if (!values || !meetsRequirements(channel, login)) return false;
  if (values.user && values.user !== login.user) return false;
  if (values.org && !login.orgs.includes(values.org)) return false;
  return !isGuarded(settings, channel.name) || grants.includes(channel.name) || grants.includes(BACKEND);
}

/** Returns whether each of the narrowest patterns of the room's owner has a channel that admits the login. */
export function mayRead(settings, login, room, grants) {
  const owner = ownerOf(settings, room);
  const fitting = settings.channels.filter((it) => fits(it, room) && (ownerIn(it, room) ?? owner) === owner);
  const narrowest = fitting.filter((wide) => !fitting.some((it) => isNarrower(it.pattern, wide.pattern)));
  const admitting = narrowest.filter((it) => admits(settings, it, login, room, grants)).map((it) => shapeOf(it.pattern));
  return narrowest.every((it) => admitting.includes(shapeOf(it.pattern)));
}

export function maySend(settings, login, room, grants, event) {
  return settings.channels.some((it) => it.events.includes(event) && admits(settings, it, login, room, grants));
}

/** Returns the rooms that a request names. Without `org`, it names those of all the login's organisations. */
export function requestedRooms({ pattern, params }, login) {
  const orgs = params.org ? [params.org] : pattern.includes("{org}") ? login.orgs : [undefined];
  const combinations = orgs.flatMap((org) => (params.ids ?? [undefined]).map((id) => ({ ...params, org, id, user: login.user ?? "guest" })));
  return combinations.map((values) => expand(pattern, (name) => values[name]));
}

/** Returns those of a request's rooms whose values the channel allows. */
export function validRooms({ pattern, params, excluded }, login) {
  const ids = params.ids?.filter((id) => !excluded || !id.includes(excluded));
  return requestedRooms({ pattern, params: { ...params, ids } }, login);
}

/** Returns the rooms that a request joins, if the hooks of the kind `refusing` refuse it. */
export function grantedRooms(settings, login, request, refusing) {
  const channel = settings.channels.find(({ name }) => name === request.channel);
  if (!channel || !meetsRequirements(channel, login) || hasHook(settings, refusing, channel.name)) return [];
  if (request.params.org && !login.orgs.includes(request.params.org)) return [];
  return validRooms(request, login).filter((room) => mayRead(settings, login, room, [channel.name]));
}
