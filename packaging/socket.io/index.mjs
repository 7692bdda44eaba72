// One copy of the classes for both kinds of import.
import all from "./index.js";

export const { Server, Namespace, Socket, createAdapter } = all;
export default all;
