// Reads credentials without verifying them, which is the node's job.

export type Credentials = Record<string, unknown>;

/** Claims that differ between two tokens of one login. */
const PER_TOKEN_CLAIMS = ["iat", "exp", "nbf", "jti"];
const MIN_RENEWAL_DELAY_MS = 1000;
/** Longest delay that `setTimeout` accepts. */
export const MAX_TIMER_MS = 2 ** 31 - 1;

/** Returns a text that is equal only for credentials of one user. A cookie's user is unknown. */
export function identityOf({ token, sessionID, userId }: Credentials): string | undefined {
  if (!token && !sessionID && !userId) return undefined;
  const claims = Object.entries(claimsOf(token)).filter(([name]) => !PER_TOKEN_CLAIMS.includes(name));
  return JSON.stringify([claims.length ? claims : token, sessionID, userId]);
}

/** Returns the user that credentials name. All opaque tokens look alike, as do all cookies. */
export function subjectOf({ token, sessionID, userId }: Credentials): string {
  const claims = claimsOf(token);
  const subject = claims.sub ?? (Object.keys(claims).length ? identityOf({ token }) : Boolean(token));
  return JSON.stringify([claims.iss, subject, userId ?? sessionID]);
}

/** Returns the time until a token should be renewed, if it is a JWT that expires. */
export function renewalDelayMs(token: unknown, nowMs: number): number | undefined {
  const { iat, exp } = claimsOf(token);
  if (typeof exp !== "number") return undefined;
  const lifetime = typeof iat === "number" ? (exp - iat) * 1000 : Infinity;
  const left = exp * 1000 - nowMs;
  // The node has accepted the token, so a value outside its lifetime means that this clock is wrong.
  const remaining = left > 0 ? Math.min(left, lifetime) : lifetime;
  return Math.min(Math.max(remaining * 0.75, MIN_RENEWAL_DELAY_MS), MAX_TIMER_MS);
}

function claimsOf(token: unknown): Record<string, unknown> {
  try {
    return { ...JSON.parse(atob(String(token).split(".")[1].replaceAll("-", "+").replaceAll("_", "/"))) };
  } catch {
    return {};
  }
}
