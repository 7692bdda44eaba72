// PURE: compares a client's timeline with the model's expectations.
//
// An entry of a timeline has a `type`, the time `at`, and the `index` of the step then running.
// A violation has a `kind`, by which the report groups it, and a `detail`.
import { BACKEND_NODE, classOf, keyOf } from "./program.mjs";

/** How long a live event waits for a recoverable one: "When events change places" in docs/edge-cases.md. */
const STORE_WAIT_MS = 1000;
const PEER_WAIT_MS = 50;
/** How long a sender is behind before its appends pass its live events: "A sender that falls behind" in docs/edge-cases.md. */
const EARLY_APPEND_MS = 250;

/** Returns what the client must still receive, although no removal sets a deadline for it. */
export function findOutstanding(client, timeline) {
  const events = client.expectations
    .filter((it) => it.verdict === "must" && !it.before && !arrivalOf(it, timeline))
    .map((it) => violation("rule 3", it, "did not reach a member"));
  const notices = [...client.notices.values()]
    .filter((leave) => !timeline.some((entry) => isNoticeOf(leave, entry)))
    .map((leave) => ({ kind: `no rooms:lost after ${describe(leave)}`, detail: `step ${leave.index}` }));
  return [...events, ...notices];
}

/** Returns whether the client has every event that a removal had to send first. */
export function hasEventsBeforeRemovals(client, timeline) {
  return client.expectations.every((it) => it.verdict !== "must" || !it.before || arrivalOf(it, timeline));
}

export function findViolations(client, timeline, { isClustered }) {
  const checks = [checkDeadline, checkAbsence, checkUniqueness];
  return [
    ...client.expectations.flatMap((it) => checks.flatMap((check) => check(it, timeline) ?? [])),
    ...checkOrder(client, timeline, isClustered),
  ];
}

function checkDeadline(it, timeline) {
  if (it.verdict !== "must" || !it.before) return;
  const arrival = arrivalOf(it, timeline);
  if (arrival && !isLate(arrival, it.before, timeline)) return;
  const problem = `${arrival ? "overtaken by" : "lost before"} ${describe(it.before)}`;
  return { ...violation("rule 1", it, problem), missedRemoval: it.before };
}

/** Compares with the connection's last notice, because an earlier one can be another removal's. */
function isLate(arrival, removal, timeline) {
  if (removal.type !== "leave") return false;
  const entries = timeline.filter(({ connection }) => connection === arrival.connection);
  const notice = entries.findLastIndex((entry) => isNoticeOf(removal, entry));
  return notice >= 0 && notice < entries.indexOf(arrival);
}

function checkAbsence(it, timeline) {
  const arrival = arrivalOf(it, timeline);
  if (it.verdict !== "never" || !arrival || arrival.index >= it.until) return;
  if (it.isExcluded) return violation("rule 2", it, "reached an excluded client");
  return violation("rule 2", it, it.after ? `arrived after ${describe(it.after)}` : "reached a non-member");
}

function checkUniqueness(it, timeline) {
  const count = timeline.filter(({ id }) => id === it.emit.id).length;
  if (count > 1 && !it.mayRepeat) return violation("duplicate", it, "arrived twice");
}

function* checkOrder({ expectations }, timeline, isClustered) {
  const arrived = expectations
    .map((it) => ({ ...it, arrival: arrivalOf(it, timeline) }))
    .filter((it) => it.verdict === "must" && it.arrival && !it.isUnordered && classOf(it.emit) !== "conflated");
  for (const [position, second] of arrived.entries()) {
    for (const first of arrived.slice(0, position)) {
      const isInOrder = timeline.indexOf(first.arrival) < timeline.indexOf(second.arrival);
      if (isInOrder || mayOvertake(first, second, isClustered)) continue;
      const overtaken = describe({ ...first.emit, during: first.during });
      const { kind } = violation("order", second, `overtook a ${classOf(first.emit)} ${overtaken}`);
      yield { kind, detail: `events ${first.emit.id} and ${second.emit.id}` };
    }
  }
}

function mayOvertake({ emit: first, arrival, isMissed, followsAck }, { emit: second, node, others, arrival: overtaking }, isClustered) {
  // A room's events wait for its snapshot: "Subscriptions" in docs/hooks.md.
  if (followsAck && (first.room !== second.room || first.also)) return true;
  const isRemote = node !== BACKEND_NODE;
  const isBehind = isClustered && first.index === second.index && overtaking.at - second.sentAt >= EARLY_APPEND_MS;
  if (classOf(first) === "live") return classOf(second) === "recoverable" && (isRemote || isBehind);
  // These ways have no response. The marker that stands in for one has the same timeout.
  if (["link", "broken", "admin"].includes(first.way) && arrival.at - first.sentAt >= STORE_WAIT_MS && classOf(second) === "live") return true;
  const waitedMs = arrival.at - second.sentAt;
  if (classOf(second) === "live") return waitedMs >= (isRemote ? PEER_WAIT_MS : STORE_WAIT_MS);
  if ([second.room, ...others].some((room) => keyOf(room) !== keyOf(first.room)) && (isClustered || isMissed)) return true;
  return first.index !== second.index && waitedMs >= STORE_WAIT_MS;
}

const arrivalOf = ({ emit }, timeline) => timeline.find(({ id }) => id === emit.id);
const isNoticeOf = (leave, { rooms, index }) => rooms?.includes(leave.room) && index >= leave.index;
const describe = ({ type, way, during }) => `${type} (${way})${during ? ` during ${during}` : ""}`;

function violation(rule, { emit }, problem) {
  return { kind: `${rule}: ${classOf(emit)} event ${problem}`, detail: `event ${emit.id} (${emit.way})` };
}
