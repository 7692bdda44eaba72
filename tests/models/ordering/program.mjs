// PURE: the vocabulary of programs.
//
// A program is `{ clients, steps }`. A client is `{ name, user, login, transport }`. With the
// transport "sse", it sends nothing, and subscribes to its `urlRooms` as it connects. The steps are:
//
//   connect    client, node             connects, or tries to recover after `drop`
//   drop       client                   loses the connection
//   subscribe  client, room, slowHook?  starts a subscription, and waits until a hook has it
//   toggle     client, room, delayMs    subscribes or unsubscribes after a delay, while the next step runs
//   await      client                   waits for the acknowledgement of either
//   send       way, commands, client?   sends commands through `BACKEND_NODE`, and awaits the last
//   burst                               queues large events for strangers on all nodes
//   crash                               kills or drains `CRASHING_NODE`
//
// The commands are:
//
//   emit               id, room | user, volatile?, and optionally:
//                        also: further rooms
//                        roomCount: fills up with recoverable rooms without members
//                        crowd: adds a live room with that many strangers
//                        except: a user; exceptClient; exceptRole: the members of `ROLE_ROOM`
//                        exceptRoom: one of `REFUSED_ROOMS`, which excludes nobody
//   join, leave        room, and a selector: user | users | client | membersOf
//   disconnect         user | client, close
//   logout             user | client; the latter ends its session or its token's device

export const BACKEND_NODE = 0;
export const OLDER_NODE = 1;
export const CRASHING_NODE = 2;

/** Classes by channel. A room is `CHANNEL:KEY`, and recoverable rooms of one key share a log. */
export const CHANNELS = {
  live: "live",
  last: "conflated",
  log: "recoverable",
  end: "recoverable",
  nolive: "live",
  nolast: "conflated",
  nolog: "recoverable",
};
export const ROOMS = ["live:a", "last:a", "log:a", "log:b"];
/** A room without events, which only backends fill. */
export const ROLE_ROOM = "live:role";
/** Rooms without members, because a hook refuses their snapshots at the step `await`. */
export const REFUSED_ROOMS = ["nolive:a", "nolast:a", "nolog:a"];
/** Both sides of the sizes at which nodes treat an emit's rooms, and a room's members, differently. */
export const ROOM_COUNTS = [16, 17, 64, 65];
export const CROWDS = [128, 129];
/** Rooms whose events follow those of `ROOMS` on each path to a client. */
export const SENTINEL_ROOMS = ["end:a", "end:b", "last:end"];

export const channelOf = (room) => room.split(":")[0];
export const keyOf = (room) => room.split(":")[1];
/** An emit without a room goes to a user, whose room the settings make live. */
export const classOf = ({ room }) => (room ? CHANNELS[channelOf(room)] : "live");
export const roomsOf = ({ room, also = [] }) => (room ? [room, ...also] : []);
export const isRefused = (room) => REFUSED_ROOMS.includes(room);
export const isRecoverable = (room) => classOf({ room }) === "recoverable";
