// The room names, event names and arguments of generated programs, as JavaScript source.

/** Groups of rooms that an implementation might confuse with each other or with its own names. */
export const ROOM_GROUPS = [
  ["42", '"42"'],
  ["0", '"0"', '""'],
  ["1.5", "NaN", "-1"],
  ["null", '"null"', "undefined"],
  ["undefined", '"undefined"'],
  ["true", '"true"', "false"],
  ['"r".repeat(300)', '"r".repeat(301)'],
  ['"r".repeat(5000)', '"é".repeat(200)'],
  ['"a\\nb"', '"\\0"', '"a b"'],
  ['"\\x01"', '"\\x01a\\x01a"', '"\\x02"', '"\\x0242"'],
  ['"\\ud800"', '"\\udc00"', '"\\ufffd"'],
  ['"A"', '"a#b"', '"*"', '"😀"'],
  ['"__proto__"', '"constructor"'],
  ['"portfolio:ann"', '"quote:abc"', '"user:ann"'],
];

/** Rooms that are compared by identity, and so exist in one process only. */
export const OBJECT_ROOMS = ["objectRoom", "{}", '"[object Object]"'];

export const EVENTS = ['"x"', '"y"', '"message"'];

export const ODD_EVENTS = [
  "7", "0", "-1.5", '"7"', '""', '"e".repeat(2000)', '"é\\n\\"😀"', '"\\ud800"', '"error"', '"ping"',
  '"subscribe"', '"unsubscribe"', '"connection"', '"disconnect"',
];

/** Values that any adapter can pass between servers. */
const PLAIN_VALUES = [
  "1", "0", "-1.5", "1e21", "2 ** 53", "true", "null", '""', '"text"', '"é😀\\u2028\\x1e\\0\\\\"',
  '"long ".repeat(600)', "[]", "{}", "{ b: 1, a: 2, 1: 3 }", `JSON.parse('{"__proto__":1}')`,
];

const BINARY_VALUES = [
  "Buffer.from([1, 2, 255])", "Buffer.alloc(0)", "Buffer.alloc(2000, 30)", "new Uint8Array([4, 5]).buffer",
  "new Uint8Array([1, 2, 3, 4]).subarray(1, 3)", "new Float32Array([1.5])",
];

const ODD_VALUES = [
  "undefined", "NaN", "-0", "Infinity", "new Date(0)", '"\\ud800"', "new Map([[1, 2]])", "new Array(2)",
  '{ toJSON: () => "converted" }', "{ toJSON: () => ({ bytes: Buffer.from([9]) }) }", "{ missing: undefined }",
  "{ _placeholder: true, num: 0 }", `'{"_placeholder":true,"num":0}'`, "nested(90)",
];

/** Returns `depth` arrays, one inside the other. */
export const nested = (depth) => (depth === 0 ? 1 : [nested(depth - 1)]);

const generatedStrings = new Set(
  [...PLAIN_VALUES, ...ODD_VALUES].map((source) => JSON.stringify(new Function("nested", `return ${source}`)(nested))),
);

/** Tells an argument of a program from the offset that connection state recovery appends. */
export const isGeneratedString = (text) => generatedStrings.has(JSON.stringify(text));

/** Returns an argument with at most three attachments: the parser accepts ten in a packet. */
export function anyValue(random) {
  return compose(random, () => random.pick(random.pick([PLAIN_VALUES, PLAIN_VALUES, BINARY_VALUES, ODD_VALUES])));
}

/** Returns a value without attachments, which the parser allows only up to a depth of 100. */
export function plainValue(random) {
  return compose(random, () => random.pick([...PLAIN_VALUES, "nested(150)"]));
}

function compose(random, leaf) {
  return random.weighted(
    [6, leaf],
    [1, () => `[${leaf()}, ${leaf()}]`],
    [1, () => `{ a: ${leaf()}, b: [{ c: ${leaf()} }, ${leaf()}] }`],
  );
}
