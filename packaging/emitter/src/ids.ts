/** Tells an id from a value that stands in for a missing one. The Python package does so in `ids.py`. */

/** The text of a value that is no id. A brace and a space begin that of a Mongoose document. */
const PLACEHOLDER = /^(undefined|null|true|false|NaN|-?Infinity)$|^\[object |^\{\s/;

/** Returns the text of a string, a number, or an object with its own text form, such as an ObjectId. */
export function formatId(value: unknown): string | undefined {
  if (typeof value === "string") return value;
  if (typeof value === "function" || (Array.isArray(value) && value.length !== 1)) return undefined;
  try {
    const text = `${value}`;
    return text === "" || PLACEHOLDER.test(text) ? undefined : text;
  } catch {
    return undefined;
  }
}

/** Returns the reason for dropping an event. It omits an object's content, which may be private. */
export function describeInvalid(what: string, value: unknown): string {
  if (Object(value) === value) return `an object cannot be used as ${what}`;
  return `${value === "" ? "an empty string" : String(value)} cannot be used as ${what}`;
}
