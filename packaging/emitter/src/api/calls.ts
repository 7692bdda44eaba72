/** Tracks what the attempts of a call have achieved, and so decides its result. Does no I/O. */
import type { Failure } from "../failover";
import { ApiError } from "./error";
import type { EncodedEmit, Request } from "./request";
import { type Body, type Failed, type Outcome, readNodeError } from "./transport";

/**
 * A node that misses this many others may be the one that is cut off. With fewer, another node would do no better, and a
 * retry would seem to succeed as soon as the missing node counts as dead.
 */
const MIN_UNREACHABLE_OF_ISOLATED = 2;

export interface Call {
  /** The request for the next attempt. */
  readonly request: Request;
  /** Set if the request waits for acknowledgements, and so must not be resent. */
  readonly ackTimeoutMs?: number;
  /** Records an attempt. Returns its failure if a retry may help. */
  record(outcome: Outcome): Failure | undefined;
  /** Returns the result after the last attempt. */
  finish(): Body | ApiError;
}

export class SingleCall implements Call {
  protected body?: Body;
  protected error?: ApiError;

  constructor(readonly request: Request) {}

  record(outcome: Outcome): Failure | undefined {
    if ("body" in outcome) {
      this.body = outcome.body;
      return undefined;
    }
    const { error, failure } = outcome;
    const maybeApplied = this.request.method !== "GET" && (error.maybeApplied || this.error?.maybeApplied === true);
    // One node's error says more than another's silence, or than an attempt that the deadline cut short.
    const isSilence = failure?.kind === "connection_failed" || failure?.kind === "no_response";
    const keepsEarlier = isSilence && this.error?.code !== "connection_failed";
    const { code, message, status } = keepsEarlier ? (this.error ?? error) : error;
    this.error = new ApiError(code, message, { status, maybeApplied });
    return failure;
  }

  finish(): Body | ApiError {
    return this.body ?? (this.error as ApiError);
  }
}

export class EmitCall extends SingleCall {
  readonly ackTimeoutMs?: number;
  private readonly id: string;

  constructor({ id, json, ackTimeoutMs }: EncodedEmit) {
    super({ method: "POST", path: "/emit", body: json, expects: ackTimeoutMs === undefined ? "id" : "responses" });
    this.ackTimeoutMs = ackTimeoutMs;
    this.id = id;
  }

  override finish(): Body | ApiError {
    if (this.error) this.error.id = this.id;
    return super.finish();
  }
}

/** A call whose response lists the nodes that it lacks. It keeps the most complete response of its attempts. */
export class ClusterCall extends SingleCall {
  constructor(
    request: Request,
    /** Whether the request may be sent to the same address again after a response. */
    readonly isIdempotent = true,
  ) {
    super(request);
  }

  /** Whether all responses so far, and at least one, came from nodes that may be cut off. */
  get isIsolated(): boolean {
    return unreachableOf(this.body).length >= MIN_UNREACHABLE_OF_ISOLATED;
  }

  override record(outcome: Outcome): Failure | undefined {
    const isWorse = "body" in outcome && this.body && isLessComplete(outcome.body, this.body);
    return isWorse ? undefined : super.record(outcome);
  }
}

function unreachableOf(body: Body | undefined): string[] {
  return Array.isArray(body?.unreachable) ? body.unreachable : [];
}

function isLessComplete(body: Body, other: Body): boolean {
  const difference = unreachableOf(body).length - unreachableOf(other).length;
  // Only presence has a `count`.
  return difference === 0 ? Number(body.count) < Number(other.count) : difference > 0;
}

function isNotFound(outcome: Outcome): outcome is Failed {
  return "error" in outcome && outcome.error.code === "not_found";
}

export class GetSessionCall extends ClusterCall {
  override record(outcome: Outcome): Failure | undefined {
    // The isolated node has missed the logout.
    if (isNotFound(outcome)) this.body = undefined;
    return super.record(outcome);
  }
}

/** A join or removal, which every node must confirm. */
export class ConfirmedCall extends ClusterCall {
  override finish(): Body | ApiError {
    const unreachable = unreachableOf(this.body);
    if (unreachable.length === 0) return super.finish();
    const warning = typeof this.body?.warning === "string" ? `; ${this.body.warning}` : "";
    const message = `these nodes did not confirm the change: ${unreachable.join(", ")}${warning}`;
    return new ApiError("unconfirmed", message, { maybeApplied: true, unreachable });
  }
}

export class SocketActionCall extends ConfirmedCall {
  /** The largest count of any attempt. A repeated removal no longer finds the sockets that an earlier one removed. */
  protected socketCount = 0;

  constructor(path: string, body: string) {
    super({ method: "POST", path, body, expects: "sockets" });
  }

  override record(outcome: Outcome): Failure | undefined {
    if ("body" in outcome) this.socketCount = Math.max(this.socketCount, Number(outcome.body.sockets));
    return super.record(outcome);
  }

  override finish(): Body | ApiError {
    if (this.body) this.body.sockets = this.socketCount;
    return super.finish();
  }
}

export class DisconnectSocketCall extends SocketActionCall {
  override record(outcome: Outcome): Failure | undefined {
    if (!isNotFound(outcome)) return super.record(outcome);
    // A quorum has confirmed that the socket is gone, which settles an earlier, unconfirmed attempt.
    this.body = undefined;
    if (this.socketCount > 0) return super.record({ body: { sockets: this.socketCount } });
    // The node also disconnects a socket that it reports as not found because it is offline.
    outcome.error.maybeApplied = true;
    return super.record(outcome);
  }
}

export class DeleteSessionCall extends ConfirmedCall {
  override record(outcome: Outcome): Failure | undefined {
    const hasEndedEarlier = this.error?.code === "no_response" && isNotFound(outcome);
    return super.record(hasEndedEarlier && !this.body ? { body: {} } : outcome);
  }
}

/** Several emits, of which only the failed ones are retried. */
export class BatchCall implements Call {
  readonly ackTimeoutMs?: number;
  private pending: EmitCall[];

  constructor(private readonly emits: EmitCall[]) {
    this.pending = emits;
    const timeouts = emits.flatMap((emit) => emit.ackTimeoutMs ?? []);
    if (timeouts.length > 0) this.ackTimeoutMs = timeouts.reduce((a, b) => Math.max(a, b));
  }

  get request(): Request {
    const body = `[${this.pending.map((emit) => emit.request.body).join()}]`;
    return { method: "POST", path: "/emit/batch", body, expects: "results" };
  }

  record(outcome: Outcome): Failure | undefined {
    const failures = this.pending.map((emit, index) => emit.record("body" in outcome ? readResult(outcome.body, index) : outcome));
    this.pending = this.pending.filter((_, index) => failures[index]);
    return failures.find(Boolean);
  }

  finish(): Body | ApiError {
    const results = this.emits.map((emit) => emit.finish());
    const errors = results.filter((result) => result instanceof ApiError);
    if (errors.length === 0) return { results };
    const [first] = errors;
    const message = `${errors.length} of ${results.length} emits failed, the first at index ${results.indexOf(first)}`;
    return new ApiError(first.code, `${message}: ${first.message}`, {
      status: first.status,
      maybeApplied: errors.length < results.length || errors.some((error) => error.maybeApplied),
      results: results as ApiError["results"],
    });
  }
}

function readResult({ results }: Body, index: number): Outcome {
  const body = Array.isArray(results) ? (results[index] as Body | undefined) : undefined;
  if (body) return readNodeError(body) ?? { body };
  return { error: new ApiError("invalid_response", "the response has no result for this emit", { maybeApplied: true }) };
}
