// Types of api.mjs. The default export is the value that `require` returns.
import all from "./dist/api.js";

export * from "./dist/api.js";
export default all;
