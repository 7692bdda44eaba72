// PURE: the vocabulary of programs.
//
// A program is `{ clients, steps }`. A client is `{ name, user, login, transport }`. With the
// transport "sse", it sends nothing, and subscribes to its `urlRooms` as it connects. The steps are:
//
//   connect    client, node             connects, or tries to recover after `drop`
//   drop       client                   loses the connection
//   subscribe  client, room, slowHook?  starts a subscription, and waits until a hook has it
//   await      client                   waits for that subscription's acknowledgement
//   send       way, commands, client?   sends commands through `BACKEND_NODE`, and awaits the last
//   burst                               queues large events for strangers on all nodes
//   crash                               kills `CRASHING_NODE`
//
// The commands are:
//
//   emit               id, room | user, except?, volatile?
//   join, leave        room, and a selector: user | users | client | membersOf
//   disconnect         user | client, close
//   logout             user | client; the latter ends its session or its token's device

export const BACKEND_NODE = 0;
export const OLDER_NODE = 1;
export const CRASHING_NODE = 2;

/** Classes by channel. A room is `CHANNEL:KEY`, and recoverable rooms of one key share a log. */
export const CHANNELS = { live: "live", last: "conflated", log: "recoverable", end: "recoverable" };
export const ROOMS = ["live:a", "last:a", "log:a", "log:b"];
/** Rooms whose events follow those of `ROOMS` on each path to a client. */
export const SENTINEL_ROOMS = ["end:a", "end:b", "last:end"];

export const channelOf = (room) => room.split(":")[0];
export const keyOf = (room) => room.split(":")[1];
export const classOf = ({ room }) => (room ? CHANNELS[channelOf(room)] : "live");
