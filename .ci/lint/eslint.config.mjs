import { createRequire } from "node:module";

// The packages are in build/, where an import from this folder would not look.
const require = createRequire(new URL("../../build/lint-tools/", import.meta.url));
const globals = require("globals");
const { defineConfig } = require("eslint/config");

const CONSOLE = "kvservice/http/api/static/**";
// These run in Node, and hand functions to a browser.
const BROWSER_TESTS = "tests/kvservice/http/api/browser/**";

export default defineConfig(
  require("@eslint/js").configs.recommended,
  { files: ["**/*.{ts,mts,cts}"], extends: [require("typescript-eslint").configs.recommended] },
  { ignores: [CONSOLE], languageOptions: { globals: globals.node } },
  { files: [CONSOLE, BROWSER_TESTS], languageOptions: { globals: globals.browser } },
);
