// The types have no default export, so TypeScript lets a default import stand for the whole module.
// That holds at run time only without the `__esModule` marker that the compiled file has.
const { Emitter } = require("./dist/index.js");

module.exports = { Emitter };
