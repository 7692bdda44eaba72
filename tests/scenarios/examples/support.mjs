// Shared by the tests of docs/examples.
import assert from "node:assert/strict";
import { cpSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import { fileURLToPath } from "node:url";
import { createTempDir } from "../../clients/lib/node.mjs";
import { folder as packages } from "../../clients/link/installed.mjs";

/** @typedef {import("playwright-core").Page} Page */

export const TIMEOUT_MS = 60_000;
const ROOT = fileURLToPath(new URL("../../..", import.meta.url));
const INSTALLED = ["node_modules", ".venv", ".installed"];

/**
 * Copies the examples, and provides their dependencies from this checkout instead of a registry.
 * @returns {string} The copy's directory.
 */
export function installExamples() {
  const copy = createTempDir("examples-");
  const source = join(ROOT, "docs/examples");
  cpSync(source, copy, { recursive: true, filter: (path) => !INSTALLED.includes(basename(path)) });
  mkdirSync(join(copy, "node_modules"));
  writeFileSync(join(copy, "node_modules/.package-lock.json"), "{}");
  const manifest = (directory) => JSON.parse(readFileSync(join(directory, "package.json"), "utf8"));
  for (const [name, version] of Object.entries(manifest(source).dependencies)) {
    const target = join(copy, "node_modules", name);
    mkdirSync(dirname(target), { recursive: true });
    if (version.startsWith("file:")) {
      symlinkSync(join(packages, "node_modules", name), target);
    } else {
      symlinkSync(join(ROOT, "tests/node_modules", name), target);
      assert.equal(manifest(target).version, version, `the examples pin the tested version of ${name}`);
    }
  }
  return copy;
}

/** @param {Page} page @param {string} selector @param {...string} texts The text of each match. */
export async function waitForTexts(page, selector, ...texts) {
  const matches = ([selector, expected]) =>
    JSON.stringify([...document.querySelectorAll(selector)].map((found) => found.textContent)) === expected;
  try {
    await page.waitForFunction(matches, [selector, JSON.stringify(texts)], { polling: 50 });
  } catch (error) {
    assert.deepEqual(await page.locator(selector).allTextContents(), texts);
    throw error;
  }
}
