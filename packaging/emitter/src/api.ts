/** The entry `@tidings/emitter/api`. It and its imports use only `fetch` and Web Crypto, and no module of Node.js. */
export { Api, type ApiOptions } from "./api/client";
export { ApiError } from "./api/error";
export { type ConnectDetails, HookError, type HookEvent, type HookRequest, type RoomReport, roomReportsOf, verifyHook } from "./api/hooks";
export { compactDeltas } from "./api/stream/deltas";
export type * from "./api/stream/types";
export type * from "./api/types";
