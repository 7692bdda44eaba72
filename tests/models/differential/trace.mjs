// Records what clients and handlers see, and compares two such records.
//
// Each observer has its own list of entries. The order within a list is compared. The order between
// observers is not, because it depends on the network.
import { createHash } from "node:crypto";
import { isGeneratedString } from "./values.mjs";

/** Longer strings are recorded by their length and hash. */
const MAX_STRING_LENGTH = 80;

export class Trace {
  /** One map from observers to their entries for each step. */
  steps = [new Map()];
  /** The name of each socket id, the same in all runs of a program. */
  names = new Map();

  constructor(onRecord) {
    this.onRecord = onRecord;
  }

  get current() {
    return this.steps.at(-1);
  }

  startStep() {
    this.steps.push(new Map());
  }

  record(observer, what, ...values) {
    if (!this.current.has(observer)) this.current.set(observer, []);
    this.current.get(observer).push(`${what}(${values.map((value) => this.describe(value)).join(", ")})`);
    this.onRecord();
  }

  /** Records an event, without the value of a recovery offset. */
  recordEvent(observer, what, args) {
    const last = args.at(-1);
    const hasOffset = args.length > 1 && typeof last === "string" && last.length < 100 && !isGeneratedString(last);
    this.record(observer, what, ...(hasOffset ? [...args.slice(0, -1), Symbol("offset")] : args));
  }

  /** Returns a text that differs for any two values that a program can tell apart. */
  describe(value) {
    const all = (values) => Array.from(values, (it) => this.describe(it)).join(", ");
    if (typeof value === "string") return this.names.get(value) ?? abbreviate(JSON.stringify(value));
    if (typeof value === "function") return "function";
    if (typeof value !== "object" || value === null) return Object.is(value, -0) ? "-0" : String(value);
    if (Array.isArray(value)) return `[${all(value)}]`;
    const type = value.constructor?.name ?? "Object";
    if (value instanceof Error) return `${type}(${all([value.message, value.data])})`;
    if (value instanceof Date) return `Date(${value.getTime()})`;
    if (value instanceof Set || value instanceof Map) return `${type}(${all(value)})`;
    if (value instanceof ArrayBuffer) return `${type}(${abbreviate(Buffer.from(value).toString("hex"))})`;
    if (ArrayBuffer.isView(value)) {
      return `${type}(${abbreviate(Buffer.from(value.buffer, value.byteOffset, value.byteLength).toString("hex"))})`;
    }
    const fields = Object.entries(value).map(([key, field]) => `${key}: ${this.describe(field)}`);
    return `${type === "Object" ? "" : type}{${fields.join(", ")}}`;
  }
}

function abbreviate(text) {
  if (text.length <= MAX_STRING_LENGTH) return text;
  return `${text.slice(0, 12)}…${text.length}#${createHash("md5").update(text).digest("hex").slice(0, 8)}`;
}

/**
 * Returns the observers whose entries differ between two runs of a step. `isIncomplete` marks those whose
 * remaining entries may still arrive.
 */
export function compare(expectedStep, actualStep) {
  const differences = [];
  for (const observer of new Set([...expectedStep.keys(), ...actualStep.keys()])) {
    const expected = expectedStep.get(observer) ?? [];
    const actual = actualStep.get(observer) ?? [];
    const isPrefix = actual.every((entry, index) => entry === expected[index]);
    if (isPrefix && actual.length === expected.length) continue;
    differences.push({ observer, expected, actual: [...actual], isIncomplete: isPrefix });
  }
  return differences;
}
