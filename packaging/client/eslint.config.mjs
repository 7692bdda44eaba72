import js from "@eslint/js";
import { defineConfig } from "eslint/config";
import ts from "typescript-eslint";

// Socket.IO's minified bundles rename the members that start with an underscore.
export default defineConfig(js.configs.recommended, ts.configs.recommended, { rules: { "no-underscore-dangle": "error" } });
