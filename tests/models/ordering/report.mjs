// PURE: formats programs, timelines and violations.

/** Fields that a line shows in another form, or not at all. */
const HIDDEN_FIELDS = ["type", "index", "at", "sentAt", "commands", "results", "connection"];

export function formatFields(object) {
  const fields = Object.entries(object).filter(([key, value]) => value !== undefined && !HIDDEN_FIELDS.includes(key));
  return [object.type, ...fields.map(([key, value]) => `${key}=${value}`)].join(" ").trim();
}

export function formatFailure(seed, { number, violations, trace, clients, startedAt }) {
  const prefix = (index, at) => `${(at - startedAt).toFixed(0).padStart(7)} ms ${String(index).padStart(3)}  `;
  const formatStep = (step) => [
    prefix(step.index, step.sentAt) + formatFields(step),
    ...(step.commands ?? []).map((it, position) => " ".repeat(18) + formatFields({ ...it, ...step.results?.[position] })),
  ];
  const formatClient = ({ name, login, transport, timeline }) => [
    `  timeline of ${name} (${login}, ${transport}):`,
    ...timeline.map((entry) => prefix(entry.index, entry.at) + formatFields(entry)),
  ];
  const isAffected = ({ name }) => violations.some(({ client = name }) => client === name);
  return [
    `seed ${seed}, program ${number} FAILED`,
    ...violations.map(({ client = "program", kind, detail }) => `  ${client}: ${kind}; ${detail}`),
    "  steps:",
    ...trace.flatMap(formatStep),
    ...[...clients.values()].filter(isAffected).flatMap(formatClient),
    "",
  ].join("\n");
}

/** Returns one line for each kind of violation, with the programs that have it. */
export function summarize(failures) {
  const kinds = new Set(failures.flatMap(({ violations }) => violations.map(({ kind }) => kind)));
  return [...kinds].sort().map((kind) => {
    const affected = failures.filter(({ violations }) => violations.some((it) => it.kind === kind));
    return `  ${kind}: programs ${affected.map(({ number }) => number)}`;
  });
}
