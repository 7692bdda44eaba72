// PURE: draws the nodes, the network and the optional features that a seed's programs share.
import { channelOf, CHANNELS, REFUSED_ROOMS } from "./program.mjs";

export const SHAPES = ["single", "delay", "uneven", "crash", "drain"];
const WAYS = ["http", "batch", "stream", "redis", "hook", "link", "broken", "admin"];
/** Only "http" can express every command. */
export const OPTIONAL = [...WAYS.filter((way) => way !== "http"), "tail", "compression", "presence", "sse", "linked"];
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
  // The servers of the way "link" would notice one whose link breaks.
  features.broken = !features.link;
  features.linked = random.chance(0.7);
  for (const name of excluded) features[name] = false;
  features.linked &&= features.link === "server";
  if (features.linked) features.sse = features.hook = false;
  const ways = WAYS.filter((way) => features[way] !== false);
  const rttMs = { delay: random.pick([2, 10, 30]), crash: random.pick([2, 10]), drain: random.pick([2, 30]) }[shape];
  const stopSignal = { crash: "SIGKILL", drain: "SIGTERM" }[shape];
  const nodeCount = shape === "single" ? 1 : 3;
  return { shape, nodeCount, rttMs, stopSignal, ...features, shards: Array(nodeCount).fill(features.shards), ways };
}

export function formatConfig({ compression, presence, linked }, hookUrl, refusingHookUrl) {
  const channels = Object.entries(CHANNELS).map(
    ([name, roomClass]) => `
    [channels.${name}]
    rooms = ["${name}:{id}"]
    open = true
    class = "${roomClass}"
    ${roomClass === "conflated" ? 'interval = "100ms"' : `presence = ${presence}`}`,
  );
  const refused = REFUSED_ROOMS.map(channelOf);
  const granted = Object.keys(CHANNELS).filter((name) => !refused.includes(name));
  const snapshotsOf = (names) => names.map((name) => `snapshot:${name}`);
  const subscriptions = Object.keys(CHANNELS).map((name) => `subscribe:${name}`);
  const hooks = [
    formatHook(hookUrl, [...subscriptions, "perform", ...snapshotsOf(granted)]),
    formatHook(refusingHookUrl, snapshotsOf(refused)),
  ];
  return `
    engine.per_message_deflate = ${compression}
    auth = { mode = "session", jwt.secret = "${JWT_SECRET}" }
    namespaces = [{ name = "/", linked = ${linked} }]
    ${linked ? "" : hooks.join("")}
    [channels.user]
    rooms = ["user:{user}"]
    class = "live"
    ${channels.join("")}`;
}

function formatHook(url, events) {
  return `
    [[hooks]]
    url = "${url}"
    events = ${JSON.stringify(events)}
    secret = "hook-secret-of-the-ordering-test"
    timeout = "10s"`;
}
