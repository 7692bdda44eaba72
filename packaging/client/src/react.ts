// React hooks for a client.
import { useCallback, useEffect, useInsertionEffect, useRef, useState, useSyncExternalStore } from "react";
import type { Client } from "./client.js";
import { subscriptionKey } from "./subscription.js";
import type { ClientError, Loaded, Member, Members, Status, SubscribeOptions, SubscriptionStatus, Unsubscribe } from "./types.js";

export type { Member };

const NOBODY: Members = { members: [], count: 0 };

type HookHandle = Pick<Unsubscribe, "status" | "send">;

export interface Presence<Claims = Record<string, unknown>, State = unknown> extends Members<Claims, State>, HookHandle {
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
  options: SubscribeOptions<Events, Snapshot>,
): SubscriptionStatus {
  return useHandle(client, channel, params, options as SubscribeOptions).status;
}

function useHandle(client: Client, channel: string, params: object | null, options: SubscribeOptions, presenceState?: unknown): HookHandle {
  const subscription = useRef<Unsubscribe>(undefined);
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
    const { after, ...others } = options;
    const isSpent = Boolean(after) && after === spentAfter.current;
    subscription.current = client.subscribe(channel, params, {
      ...(isSpent ? others : options),
      load: options.load && ((context) => (handlers().load ?? options.load)?.(context) as Promise<Loaded>),
      onState: options.onState && ((state) => {
        hasStarted.current = true;
        handlers().onState?.(state);
      }),
      onPresence: options.onPresence && ((presence) => handlers().onPresence?.(presence)),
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
    return subscription.current;
  }, [client, key]);
  useEffect(() => subscription.current?.setPresence(presenceState), [client, key, JSON.stringify(presenceState)]);
  const send = useCallback<HookHandle["send"]>((name, data) => subscription.current?.send(name, data), []);
  if (key === null) return { status: "closed", send };
  return { status: reported?.key === key ? reported.status : "subscribing", send };
}

/** Subscribes to a channel with `presence = true`, and returns the users in its rooms. `state` is this connection's. */
export function usePresence<Claims = Record<string, unknown>, State = unknown>(
  client: Client,
  channel: string,
  params: object | null,
  state?: State,
): Presence<Claims, State> {
  const [presence, setPresence] = useState<Members>(NOBODY);
  const [error, setError] = useState<ClientError>();
  useEffect(() => setError(undefined), [client, params && subscriptionKey(channel, params, {})]);
  const { status, send } = useHandle(client, channel, params, {
    onPresence: setPresence,
    onReset: () => setPresence(NOBODY),
    onSubscribed: ({ rejected }) => rejected.length || setError(undefined),
    onError: setError,
  }, state);
  return { ...(presence as Members<Claims, State>), status, error, send };
}

/** Returns the client's status, and renders again when it changes. */
export function useStatus(client: Client): Status {
  return useSyncExternalStore<Status>(client.onStatus, () => client.status, () => "connecting");
}
