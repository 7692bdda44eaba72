// PURE: judges the output of `tidings check` and `tidings reload`.
import assert from "node:assert/strict";
import { isDeepStrictEqual } from "node:util";
import { CLIENT_EVENTS, ROLES } from "./generate.mjs";
import { admits, expand, fits, grantedRooms, isNarrower, mayRead, maySend, ownerIn, ownerOf } from "./rules.mjs";

const PLAIN_VALUE = "q";
const PLAIN_LOGINS = [{ orgs: [] }, ...ROLES.map((role) => ({ user: PLAIN_VALUE, role, orgs: [PLAIN_VALUE] }))];

/** Yields a message for each pattern for which `tidings check` should have refused the settings. */
export function* findAcceptedLeaks(settings) {
  for (const { pattern } of settings.channels) {
    const room = expand(pattern, () => PLAIN_VALUE);
    const owner = ownerOf(settings, room);
    const isLockedOut = owner !== undefined && owner !== PLAIN_VALUE;
    const isRival = (it) => fits(it, room) && ownerIn(it, room) === owner && (isLockedOut || isOverridden(settings, it.pattern, pattern, room));
    const rival = settings.channels.find(isRival);
    if (rival) yield `accepted a leak: ${pattern} ${isLockedOut ? "loses its rooms to" : "opens rooms of"} ${rival.pattern}`;
  }
}

function isOverridden(settings, wide, narrow, room) {
  if (!narrow.includes("{id}") || !isNarrower(narrow, wide)) return false;
  const isRefused = (login) => !settings.channels.some((it) => it.pattern === wide && admits(settings, it, login, room, []));
  return PLAIN_LOGINS.some((login) => mayRead(settings, login, room, []) && isRefused(login));
}

/** Returns the settings in effect according to a reload's output. Later steps verify them. */
export function settingsAfterReload(before, edited, output) {
  const listed = (label) => output.match(new RegExp(`^${label}: (.*)`, "m"))?.[1].split(", ") ?? [];
  const names = new Set([...before.channels, ...edited.channels].map(({ name }) => name));
  const channels = [...names].flatMap((name) => {
    const [old, next] = [before, edited].map((settings) => settings.channels.filter((it) => it.name === name));
    if (isDeepStrictEqual(old, next) || listed("applied").includes(`channels.${name}`)) return next;
    assert.ok(listed("requires a restart").includes(`channels.${name}`), `the output omits ${name}`);
    assert.notDeepEqual(before.hooks, edited.hooks, `lock-out: ${name} waits for a restart without a reason`);
    return old;
  });
  return { channels, hooks: before.hooks };
}

/** Fails if the running settings give a login a right that neither the old nor the edited ones do. */
export function checkNothingOpened({ before, edited, running }, login, requests) {
  for (const refusing of [undefined, "connect", "subscribe", "snapshot"]) {
    const rightsUnder = (settings) => requests.flatMap((request) => rightsOf(settings, login, request, refusing));
    const intended = new Set([before, edited].flatMap(rightsUnder));
    const opened = rightsUnder(running).find((right) => !intended.has(right));
    assert.ok(!opened, `leak: opened ${opened} to ${JSON.stringify(login)}, whom ${refusing ?? "no"} hooks refuse`);
  }
}

function rightsOf(settings, login, request, refusing) {
  if (refusing === "connect" && settings.hooks.includes("connect")) return [];
  return grantedRooms(settings, login, request, refusing).flatMap((room) => {
    const events = CLIENT_EVENTS.filter((event) => maySend(settings, login, room, [request.channel], event));
    const { history } = settings.channels.find(({ name }) => name === request.channel);
    return ["events", ...events, ...(history ? ["history"] : [])].map((right) => `${right} of ${room}`);
  });
}
