/** Tracks what the attempts of a call have achieved, and so decides its result. Does no I/O. */
import type { Failure } from "../failover";
import { ApiError } from "./error";
import type { EncodedEmit, Request } from "./request";
import { type Body, type Outcome, readNodeError } from "./transport";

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

/** A join or removal, which every node must confirm. */
export class ConfirmedCall extends SingleCall {
  override finish(): Body | ApiError {
    const unreachable = this.body?.unreachable as string[] | undefined;
    if (!unreachable?.length) return super.finish();
    // No retry: it would seem to succeed as soon as those nodes count as dead.
    const warning = typeof this.body?.warning === "string" ? `; ${this.body.warning}` : "";
    const message = `these nodes did not confirm the change: ${unreachable.join(", ")}${warning}`;
    return new ApiError("unconfirmed", message, { maybeApplied: true, unreachable });
  }
}

export class SocketActionCall extends ConfirmedCall {
  constructor(path: string, body: string) {
    super({ method: "POST", path, body, expects: "sockets" });
  }

  override finish(): Body | ApiError {
    // The node also disconnects a socket that it reports as not found because it is offline.
    if (this.error?.code === "not_found") this.error.maybeApplied = true;
    return super.finish();
  }
}

export class DeleteSessionCall extends ConfirmedCall {
  override record(outcome: Outcome): Failure | undefined {
    const hasEndedEarlier = this.error?.code === "no_response" && "error" in outcome && outcome.error.code === "not_found";
    return super.record(hasEndedEarlier ? { body: {} } : outcome);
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
