// One copy of the class for both kinds of import.
import all from "./index.js";

export const { Emitter } = all;
export default all;
