// Types of index.mjs. The default export is the value that `require` returns.
import all from "./dist/index.js";

export * from "./dist/index.js";
export default all;
