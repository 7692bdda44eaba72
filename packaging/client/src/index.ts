export { type Client, connect } from "./client.js";
export type { ClientError, ConnectOptions, Params, Status, Subscribed, SubscribeOptions } from "./types.js";
