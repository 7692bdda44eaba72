import { classifyCode } from "../failover";
import type { Accepted, Acknowledged } from "./types";

type Details = Partial<Pick<ApiError, "status" | "maybeApplied" | "id" | "unreachable" | "results">>;

/** A call of `Api` has failed. */
export class ApiError extends Error {
  override readonly name = "ApiError";
  /** `true` if the event may have been stored or delivered, or the change made. `false` if it certainly was not. */
  maybeApplied = false;
  /** The HTTP status, if the request as a whole got an error response. */
  declare status?: number;
  /** The emit's id, with which you can send it again. */
  declare id?: string;
  /** With the code `unconfirmed`: the nodes that did not confirm. */
  declare unreachable?: string[];
  /** For a batch: the response or error of each emit. */
  declare results?: (Accepted | Acknowledged | ApiError)[];

  constructor(
    /** The node's error code, or `connection_failed`, `no_response`, `invalid_response` or `unconfirmed`. */
    readonly code: string,
    message: string,
    details: Details = {},
  ) {
    super(message);
    Object.assign(this, details);
  }
}

/** Returns whether a call has failed because no node could serve it in time. */
export function isOutage(error: unknown): boolean {
  return error instanceof ApiError && (["connection_failed", "no_response"].includes(error.code) || Boolean(classifyCode(error.code)));
}
