// The manual's code blocks with the attribute `vm=NAME`. Names are unique, so a block can move to any page.
import assert from "node:assert/strict";
import fs from "node:fs";

const DOCS = new URL("../../../docs/", import.meta.url);

function readBlocks() {
  const pages = fs.readdirSync(DOCS, { recursive: true }).filter((it) => /^(?!.*node_modules).*\.md$/.test(it));
  const found = new Map();
  for (const page of ["../README.md", ...pages]) {
    const markdown = fs.readFileSync(new URL(page, DOCS), "utf8");
    for (const [, indent, attributes, text] of markdown.matchAll(/^( *)```(.*)\n([^]*?)^\1```$/gm)) {
      const name = attributes.match(/ vm=(\S+)/)?.[1];
      assert.ok(name || !attributes.includes(" needs=systemd"), `${page}: this block needs vm=NAME:\n${text}`);
      assert.ok(!found.has(name), `${page}: another block has vm=${name}`);
      if (name) found.set(name, text.replaceAll(new RegExp(`^${indent}`, "gm"), ""));
    }
  }
  return found;
}

const blocks = readBlocks();

/** Returns the text of the block with `vm=NAME`. */
export const block = (name) => blocks.get(name) ?? assert.fail(`no block of the manual has vm=${name}`);

/** Fails unless the scenarios name exactly the blocks that the manual marks. */
export function checkBlocks() {
  const dir = new URL("scenarios/", import.meta.url);
  const sources = fs.readdirSync(dir).map((file) => fs.readFileSync(new URL(file, dir), "utf8"));
  const used = new Set(Array.from(sources.join().matchAll(/\bblock\("(.+?)"\)/g), ([, name]) => name));
  used.forEach(block);
  for (const name of blocks.keys()) assert.ok(used.has(name), `no scenario uses the block with vm=${name}`);
}
