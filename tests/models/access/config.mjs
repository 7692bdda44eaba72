// PURE: formats the settings of a node and of its seeds.
import { JWT_CONFIG, SECRET } from "../../clients/lib/tokens.mjs";

export const SUBSCRIPTION_LIMIT = 50;
/** Longer than any run, so that no offline client expires. */
export const RECOVERY_WINDOW_MS = 3_600_000;

export const NODE_CONFIG = `${JWT_CONFIG}
[recovery]
window = "${RECOVERY_WINDOW_MS}ms"
[limits]
events_per_minute_per_user = 100000
connections_per_minute_per_user = 100000
subscriptions_per_user = ${SUBSCRIPTION_LIMIT}
`;

export function formatSettings({ namespace, generator, hook }, { channels, hooks }) {
  // This channel enables the node's recovery, and lets guests connect.
  const lobby = { namespace, rooms: ["lobby"], class: generator.serverRecovers ? "live" : "recoverable", guests: !generator.isLinked };
  return [
    formatTable("[namespaces]", { name: namespace, linked: generator.isLinked }),
    hooks.length > 0 ? formatTable("[hooks]", { namespace, url: hook.url, secret: SECRET, events: hooks, timeout: "30s" }) : "",
    formatTable(`channels.${generator.prefix}lobby`, lobby),
    formatTable(`channels.${generator.prefix}filler`, { namespace, rooms: ["filler:{id}"], class: "live", open: true }),
    ...channels.map((channel) => formatChannel(namespace, generator, channel)),
  ].join("");
}

function formatChannel(namespace, { roomClass, hasPresence }, { name, pattern, excluded, role, guests, history, events }) {
  const charsOf = (variable) => !excluded && pattern.includes(variable) && "any text";
  return formatTable(`channels.${name}`, {
    namespace,
    rooms: [pattern],
    class: roomClass,
    interval: roomClass === "conflated" && "10ms",
    presence: hasPresence,
    guests,
    open: true,
    history,
    client_events: events.length > 0 && events,
    "require.role": role,
    "params.org.claim": pattern.includes("{org}") && "orgs",
    "params.id.chars": charsOf("{id}"),
    "params.part.chars": charsOf("{part}"),
  });
}

function formatTable(name, fields) {
  const lines = Object.entries(fields).map(([key, value]) => (value ? `${key} = ${JSON.stringify(value)}\n` : ""));
  return `[${name}]\n${lines.join("")}`;
}
