/** The entry `@tidings/emitter/api`. It and its imports use only `fetch` and Web Crypto, and no module of Node.js. */
export { Api, type ApiOptions } from "./api/client";
export { ApiError } from "./api/error";
export { type ConnectDetails, HookError, type HookEvent, type HookRequest, verifyHook } from "./api/hooks";
export type * from "./api/types";
