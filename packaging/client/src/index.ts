export { type Client, connect } from "./client.js";
export { StreamError } from "./stream.js";
export type {
  ClientError,
  ConnectOptions,
  Loaded,
  Member,
  Members,
  Params,
  Status,
  Subscribed,
  SubscribeOptions,
  SubscriptionStatus,
  Unsubscribe,
} from "./types.js";
