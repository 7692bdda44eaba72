// Examples from the manual.
import { readFileSync } from "node:fs";

/** Returns the code block with `test=NAME` from a page of the manual. */
export function docExample(page, name) {
  const markdown = readFileSync(new URL(`../../../docs/${page}`, import.meta.url), "utf8");
  return markdown.match(new RegExp(`test=${name}\\n([^]*?)\`\`\``))[1];
}
