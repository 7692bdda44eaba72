export { type Client, connect } from "./client.js";
export type { ClientError, ConnectOptions, Params, Status, Subscribed, SubscribeOptions, SubscriptionStatus, Unsubscribe } from "./types.js";
