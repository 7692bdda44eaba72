// React hooks for a client.
import { useEffect, useInsertionEffect, useRef, useSyncExternalStore } from "react";
import type { Client } from "./client.js";
import { subscriptionKey } from "./subscription.js";
import type { Params, Status, SubscribeOptions } from "./types.js";

/**
 * Subscribes while the component is mounted and `params` is not `null`. No argument needs to be
 * memoized. A change of the channel, the parameters or the history option calls `onReset`.
 */
export function useSubscription(client: Client, channel: string, params: Params | null, options: SubscribeOptions): void {
  const key = params === null ? null : subscriptionKey(channel, params ?? {}, options);
  const latest = useRef({ key, options });
  const hasStarted = useRef(false);
  useInsertionEffect(() => {
    latest.current = { key, options };
  });
  useEffect(() => {
    // Component state also outlives the effect in a hidden <Activity> and across a hot reload.
    if (hasStarted.current) options.onReset?.();
    hasStarted.current = false;
    if (params === null) return;
    // An event can arrive between a render with other parameters and this effect's cleanup.
    const handlers = (): SubscribeOptions => (latest.current.key === key ? latest.current.options : {});
    return client.subscribe(channel, params, {
      ...options,
      onEvent: (name, ...args) => handlers().onEvent?.(name, ...args),
      onReset: () => handlers().onReset?.(),
      onError: options.onError && ((error) => handlers().onError?.(error)),
      onSubscribed: (subscribed) => {
        hasStarted.current = true;
        return handlers().onSubscribed?.(subscribed);
      },
    });
  }, [client, key]);
}

/** Returns the client's status, and renders again when it changes. */
export function useStatus(client: Client): Status {
  return useSyncExternalStore<Status>(client.onStatus, () => client.status, () => "connecting");
}
