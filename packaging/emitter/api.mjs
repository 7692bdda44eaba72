// One copy of the classes for both kinds of import, so that `instanceof` works across them.
import all from "./api.cjs";

export const { Api, ApiError, compactDeltas, HookError, roomReportsOf, verifyHook } = all;
export default all;
