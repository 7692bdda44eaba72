// The differences from Socket.IO that remain. The package's README lists each one.
import { sourceOf } from "./program.mjs";

/**
 * `key` is text that the README's row contains. `explains` returns whether a failure is this difference.
 * It gets the `program` up to the step that differed, Socket.IO's `history` of those steps, the name of
 * the `way`, and the step's `differences`.
 */
export const KNOWN_DIFFERENCES = [
  { key: "`parse error`", explains: isParseError },
  { key: "can be overtaken", explains: isOvertakenBroadcast },
  { key: "only in its own process", explains: isAckedEmitToIdRoom },
  { key: "`socket.leave(socket.id)`", explains: isOwnRoomLeft },
  { key: "`socketsJoin` or `socketsLeave` of a room", explains: isOvertakenJoin },
  { key: "disconnected in the same turn", explains: isAckDuringDisconnect },
  { key: "a POST above `maxHttpBufferSize`", explains: isReasonAfterOversizedPost },
];

/** The node rejects a client's packet itself, where Socket.IO's server does, or for a lone surrogate in the name. */
function isParseError({ program, way, differences }) {
  const sentSurrogate = lastSources(program).some((source) => source.startsWith('client.emit("\\ud800"'));
  const isRejected = ({ expected }) => sentSurrogate || includes(expected, /^disconnect\(.*"forced (server )?close"/);
  return way === "Server" && differences.some((it) => includes(it.actual, /^disconnect\(.*"parse error"/) && isRejected(it));
}

/** A broadcast whose name a node cannot route goes from server to server, which takes longer. */
function isOvertakenBroadcast({ program, differences }) {
  const sources = [...lastSources(program), ...Object.values(program.handlers).flat().map(sourceOf)];
  const isReordered = ({ expected, actual }) => actual.every((entry) => expected.includes(entry));
  const hasOddName = includes(sources, /\.emit\((""|"e"\.repeat\(2000\)|"\\ud800")/);
  return program.servers === 2 && hasOddName && differences.every(isReordered);
}

/** With recovery, Socket.IO sends `socket.emit` to the room of the socket's id, which others can join. */
function isAckedEmitToIdRoom({ program, history, differences }) {
  const joinsOtherId = ([observer, all]) => all.some((it) => it.startsWith("join-room(<id") && !observer.includes(it.slice(10, -1)));
  const hasGuest = history.some((step) => [...step].some(joinsOtherId));
  const ackedCount = (entries) => entries.filter((entry) => / event\(.*function\)$/.test(entry)).length;
  const lacksAckedEvent = differences.some(({ expected, actual }) => ackedCount(actual) < ackedCount(expected));
  return program.servers === 2 && Boolean(program.options.connectionStateRecovery) && hasGuest && lacksAckedEvent;
}

/** A node finds a socket by its id, without a room. Named applications do use a room. */
function isOwnRoomLeft({ program, way, history }) {
  const leavesOwnRoom = (step) => {
    const entries = [...step.values()].flat();
    return [...step].some(([observer, all]) => {
      const id = /^rooms of (.*)/.exec(observer)?.[1];
      return all.includes(`leave-room(${id})`) && !entries.some((entry) => entry.startsWith(`disconnect(${id}`));
    });
  };
  return way === "Server" && program.setup.unnamedApplication && history.some(leavesOwnRoom);
}

/** A node knows a long room only by its hash, so the join goes from server to server, which takes longer. */
function isOvertakenJoin({ program, way }) {
  const changesLongRoom = includes(lastSources(program), /\.sockets(Join|Leave)\("r"\.repeat\(5000\)/);
  const usesLongRoom = includes(lastSources(program), /\.(to|in|except)\("r"\.repeat\(5000\)/);
  return way === "Server" && program.servers === 2 && changesLongRoom && usesLongRoom;
}

/** Socket.IO forgets a socket before its client can reply. A node or another process may get the reply first. */
function isAckDuringDisconnect({ program, way, differences }) {
  const sources = lastSources(program);
  const isOfLateAck = (entry) => /^(result|closed)\(/.test(entry);
  const differsInAcks = ({ observer, expected, actual }) => observer === "runner" || [...expected, ...actual].every(isOfLateAck);
  const hasBoth = includes(sources, /\.timeout\(TIMEOUT\).*\.emit\(/) && includes(sources, /\.disconnect(Sockets)?\(/);
  return (way === "Server" || program.servers === 2) && hasBoth && differences.every(differsInAcks);
}

/** After a 413, the client both sends a close packet and aborts its poll. The first to arrive gives the reason. */
function isReasonAfterOversizedPost({ program, way, differences }) {
  const withoutReason = (entries) => entries.join().replaceAll(/"transport (close|error)"/g, "");
  const differsInReason = ({ expected, actual }) => withoutReason(expected) === withoutReason(actual);
  // The run ends at the first wrong entry, which may be before the client has noticed.
  const observed = differences.filter(({ actual }) => actual.length > 0);
  const isOversized = includes(lastSources(program), /^client\.emit.*repeat\(1000100\)/);
  return way === "Server" && isOversized && observed.length > 0 && observed.every(differsInReason);
}

function lastSources({ steps }) {
  return steps.at(-1)?.statements.map(sourceOf) ?? [];
}

function includes(texts, pattern) {
  return texts.some((text) => pattern.test(text));
}
