// Random programs for three processes. Client `n` is always connected to process `n % PROCESS_COUNT`.
import { Random } from "../../clients/lib/random.mjs";

export const PROCESS_COUNT = 3;
export const CLIENT_COUNT = 4;

export function generate(seed) {
  const random = new Random(seed);
  const room = () => random.pick(["a", "b", "c"]);
  const roomOrAll = () => (random.chance(0.3) ? undefined : room());
  return random.list(6, 12, () => {
    const client = random.integer(0, CLIENT_COUNT - 1);
    const step = random.weighted(
      [5, () => ({ kind: "change", method: "join", isAwaited: random.chance(0.5), notifiesServers: random.chance(0.3) })],
      [1, () => ({ kind: "change", method: "leave" })],
      [2, () => ({ kind: "reconnect" })],
      [2, () => ({ kind: "emit", room: roomOrAll(), except: roomOrAll(), count: random.integer(1, 20) })],
      [1, () => ({ kind: "moveAndEmit" })],
      [3, () => ({ kind: random.pick(["fetchSockets", "emitWithAck", "serverSideEmit"]), room: roomOrAll() })],
      [1, () => ({ kind: "restart", exits: random.chance(0.03) })],
    );
    // The sender is never the client's own process.
    return { client, sender: (client + random.integer(1, 2)) % PROCESS_COUNT, room: room(), count: 1, busyMs: random.pick([0, 0, 5]), ...step };
  });
}
