// ESLint's rules for the page. CommonJS, since only `require` finds packages by NODE_PATH.

module.exports = [
  require("@eslint/js").configs.recommended,
  // tsc knows the browser's globals, and reports unknown names.
  { rules: { "no-undef": "off", eqeqeq: "error", "no-var": "error", "prefer-const": "error", "no-shadow": "error" } },
];
