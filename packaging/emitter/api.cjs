// Omits the `__esModule` marker, as index.js does.
module.exports = { ...require("./dist/api.js") };
