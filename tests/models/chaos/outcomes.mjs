// What an operation returns if the documentation promises that clients recover.

/** All clients recover, and no node raises an alert about convergence. */
export const LOSSLESS = Symbol("lossless");
/**
 * No history is reset. Only the publisher's recipients may fail to recover, because a node gives up
 * their events after 30 s, or when it stops.
 */
export const HISTORY_KEPT = Symbol("history kept");
