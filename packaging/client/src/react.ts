// React hooks for a client.
import { useEffect, useInsertionEffect, useMemo, useRef, useState, useSyncExternalStore } from "react";
import type { Client } from "./client.js";
import { applyPresence, type Lists, type Member, membersOf } from "./presence.js";
import { subscriptionKey } from "./subscription.js";
import type { ClientError, Status, SubscribeOptions, SubscriptionStatus } from "./types.js";

export type { Member };

export interface Presence<Claims = Record<string, unknown>> {
  members: Member<Claims>[];
  /** Number of users, which in a large room exceeds the listed `members`. */
  count: number;
  status: SubscriptionStatus;
  /** The last error, until the subscription starts again. */
  error?: ClientError;
}

/**
 * Subscribes while the component is mounted and `params` is not `null`. No argument needs to be
 * memoized. A change of the channel, the parameters or the history option calls `onReset`.
 */
export function useSubscription<Events = unknown, Snapshot = unknown>(
  client: Client,
  channel: string,
  params: object | null,
  typedOptions: SubscribeOptions<Events, Snapshot>,
): SubscriptionStatus {
  const options = typedOptions as SubscribeOptions;
  const [reported, setReported] = useState<{ key: string | null; status: SubscriptionStatus }>();
  const key = params === null ? null : subscriptionKey(channel, params ?? {}, options);
  const latest = useRef({ key, options });
  const hasStarted = useRef(false);
  const previous = useRef({ key, after: options.after });
  /** An `after` that refers to a state which has since been discarded. */
  const spentAfter = useRef<SubscribeOptions["after"]>(undefined);
  useInsertionEffect(() => {
    latest.current = { key, options };
  });
  useEffect(() => {
    // Component state also outlives the effect in a hidden <Activity> and across a hot reload.
    const isReset = hasStarted.current;
    if (isReset) {
      options.onReset?.();
      spentAfter.current = key === previous.current.key ? options.after : previous.current.after;
    }
    previous.current = { key, after: options.after };
    hasStarted.current = false;
    setReported(undefined);
    if (params === null) return;
    // An event can arrive between a render with other parameters and this effect's cleanup.
    const handlers = (): SubscribeOptions => (latest.current.key === key ? latest.current.options : {});
    return client.subscribe(channel, params, {
      ...options,
      after: options.after === spentAfter.current ? undefined : options.after,
      onEvent: (name, ...args) => handlers().onEvent?.(name, ...args),
      onReset: () => handlers().onReset?.(),
      onError: options.onError && ((error) => handlers().onError?.(error)),
      onStatus: (status) => {
        setReported({ key, status });
        handlers().onStatus?.(status);
      },
      onSubscribed: (subscribed) => {
        hasStarted.current = true;
        return handlers().onSubscribed?.(subscribed);
      },
    });
  }, [client, key]);
  if (key === null) return "closed";
  return reported?.key === key ? reported.status : "subscribing";
}

/** Subscribes to a channel with `presence = true`, and returns the users in its rooms. */
export function usePresence<Claims = Record<string, unknown>>(client: Client, channel: string, params: object | null): Presence<Claims> {
  const [lists, setLists] = useState<Lists<Claims>>(new Map());
  const [error, setError] = useState<ClientError>();
  useEffect(() => setError(undefined), [client, params && subscriptionKey(channel, params, {})]);
  const status = useSubscription(client, channel, params, {
    onEvent: (name, data) => name.startsWith("presence:") && setLists((shown) => applyPresence(shown, name, data ?? {})),
    onReset: () => setLists(new Map()),
    onSubscribed: ({ rejected }) => rejected.length || setError(undefined),
    onError(failure) {
      setError(failure);
      setLists((shown) => new Map([...shown].filter(([room]) => !failure.rooms?.includes(room))));
    },
  });
  return { ...useMemo(() => membersOf(lists), [lists]), status, error };
}

/** Returns the client's status, and renders again when it changes. */
export function useStatus(client: Client): Status {
  return useSyncExternalStore<Status>(client.onStatus, () => client.status, () => "connecting");
}
