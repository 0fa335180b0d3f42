import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  { files: ["daemon/front/console/**"], languageOptions: { globals: globals.browser } },
  { ignores: ["daemon/front/console/**"], languageOptions: { globals: globals.node } },
];
