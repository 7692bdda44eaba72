// PURE: draws the nodes, the network and the optional features that a seed's programs share.
import { CHANNELS } from "./program.mjs";

export const SHAPES = ["single", "delay", "uneven", "crash"];
const WAYS = ["http", "batch", "stream", "redis", "hook", "link", "admin"];
/** Only "http" can express every command. */
export const OPTIONAL = [...WAYS.filter((way) => way !== "http"), "tail", "compression", "presence", "sse"];
export const JWT_SECRET = "secret-of-the-ordering-test-0123456789";
export const ADMIN_LOGIN = { username: "admin", password: "password-of-the-ordering-test" };

export function drawSetup(random, shape, excluded) {
  const features = {
    admin: random.pick([false, "production", "development"]),
    link: random.pick([false, "adapter", "server"]),
    tail: random.chance(0.5),
    compression: random.chance(0.5),
    presence: random.chance(0.3),
    shards: random.integer(1, 3),
    sse: true,
  };
  for (const name of excluded) features[name] = false;
  const ways = WAYS.filter((way) => features[way] !== false);
  const rttMs = { delay: random.pick([2, 10, 30]), crash: random.pick([2, 10]) }[shape];
  return { shape, nodeCount: shape === "single" ? 1 : 3, rttMs, ...features, ways };
}

export function formatConfig({ compression, presence }, hookUrl) {
  const channels = Object.entries(CHANNELS).map(
    ([name, roomClass]) => `
    [channels.${name}]
    rooms = ["${name}:{id}"]
    class = "${roomClass}"
    ${roomClass === "conflated" ? 'interval = "100ms"' : `presence = ${presence}`}`,
  );
  return `
    engine.per_message_deflate = ${compression}
    auth = { mode = "session", jwt.secret = "${JWT_SECRET}" }
    namespaces = [{ name = "/" }]
    [[hooks]]
    url = "${hookUrl}"
    events = ["subscribe:*", "snapshot:*", "perform"]
    secret = "hook-secret-of-the-ordering-test"
    timeout = "10s"
    ${channels.join("")}`;
}
