// PURE: draws a client, its link and its steps. Any 42 seeds in a row pair all clients and stories.
import { Random } from "../../clients/lib/random.mjs";

/** Events that a room retains, by channel. */
export const MAX_ENTRIES = { chat: 1000, brief: 100 };

const TRANSPORTS = [["websocket"], ["polling"], ["polling", "websocket"]];
const CLIENTS = [
  ...TRANSPORTS.map((transports) => ({ client: "socket.io-client", transports })),
  ...TRANSPORTS.map((transports) => ({ client: "@tidings/client", transports })),
  { client: "eventsource" },
];

/**
 * `backlog` draws as many events as the link carries in a range of seconds.
 * "Long" is longer than a heartbeat, which takes 45 s.
 */
const STORIES = {
  "flapping history": ({ backlog, flap }) => ({ steps: [backlog(20, 35), ["open"], flap()] }),
  "long history": ({ backlog }) => ({ steps: [backlog(55, 75), ["open"]] }),
  "flapping replay": ({ random, backlog, flap }) => ({
    steps: [...JOIN, ["sleep"], backlog(20, 35), ["wait", random.integer(2000, 15_000)], ["wake"], ["drop", 0], flap()],
  }),
  "long replay": ({ random, backlog }) => ({
    steps: [...JOIN, ["sleep"], backlog(55, 75), ["wait", random.integer(2000, 15_000)], ["wake"], ["drop", 0]],
  }),
  // The page is not told what has become of its connection.
  "silent outage": ({ random, backlog }) => ({
    steps: [
      ...JOIN,
      backlog(10, 20),
      ["wait", random.integer(1000, 8000)],
      ...(random.chance(0.3) ? [["forget"]] : [["sleep"], ["wait", random.integer(5000, 60_000)], ["wake"]]),
    ],
  }),
  "overflow in a long sleep": ({ random }) => ({
    channel: "brief",
    steps: [...JOIN, ["sleep"], ["forget"], ["emit", random.integer(150, 300)], ["wait", random.integer(46_000, 60_000)], ["wake"]],
  }),
};
const JOIN = [["open"], ["waitUntilSubscribed"], ["emit", 3], ["waitUntilCurrent"]];
/** Live events, which arrive during the catch-up and after it. */
const ENDING = [["trickle", 15], ["waitUntilCurrent"], ["trickle", 3], ["waitUntilCurrent"]];

export function generatePlan(seed) {
  const random = new Random(seed);
  const link = { kbit: random.pick([50, 70, 100, 200, 400]), rttMs: random.integer(100, 400), loss: random.pick([0, 0, 0.01]) };
  // Sizes grow with the bandwidth, so that the longest backlog fits into a room.
  const eventBytes = link.kbit * random.integer(10, 25);
  const backlog = (min, max) => ["emit", Math.round((random.integer(min, max) * link.kbit * 125) / eventBytes)];
  const flap = () => ["startFlapping", random.list(8, 8, () => ({ upMs: random.integer(8000, 16_000), downMs: random.integer(0, 2000) }))];
  const stories = Object.keys(STORIES);
  const story = stories[seed % stories.length];
  const { channel = "chat", steps } = STORIES[story]({ random, backlog, flap });
  return { seed, story, ...CLIENTS[seed % CLIENTS.length], link, eventBytes, channel, steps: [...steps, ...ENDING] };
}
