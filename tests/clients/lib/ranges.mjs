// Parses counts and lists of seeds, such as 1-20,45, on a command line.

export function parseCount(text) {
  if (!/^[1-9]\d*$/.test(text)) throw new Error(`not a positive integer: ${text}`);
  return Number(text);
}

function parseRange(text) {
  const [first, last = first] = text.split("-").map(parseCount);
  if (last < first) throw new Error(`empty range: ${text}`);
  return Array.from({ length: last - first + 1 }, (_, index) => first + index);
}

export const parseRanges = (text) => [...new Set(text.split(",").flatMap(parseRange))];
