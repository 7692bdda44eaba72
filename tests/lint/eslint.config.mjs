// Paths are relative to the repository's root, where check.py runs eslint.
import js from "@eslint/js";
import { defineConfig } from "eslint/config";
import globals from "globals";
import ts from "typescript-eslint";

const pages = ["**/page/**"];
const browserTests = ["tests/browser/**", "tests/scenarios/{examples,manual}/**", "tests/scenarios/*/{openid,react}.test.mjs"];

export default defineConfig(
  // check.py selects the files. A glob would not match scripts without an extension.
  { files: [() => true], extends: [js.configs.recommended] },
  { ignores: pages, languageOptions: { globals: globals.nodeBuiltin } },
  { ignores: [...pages, "**/*.mjs"], languageOptions: { globals: globals.node } },
  // Browser tests run in Node and pass functions to the page.
  { files: [...pages, ...browserTests], languageOptions: { globals: globals.browser } },
  { files: ["**/*.jsx"], languageOptions: { parserOptions: { ecmaFeatures: { jsx: true } } } },
  { files: ["**/*.{ts,cts,mts,tsx}"], extends: [ts.configs.recommended] },
);
