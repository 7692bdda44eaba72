"""Tracks what the attempts of a call have achieved, and so decides its result. Does no I/O."""

from __future__ import annotations

from typing import Generic, TypeVar, cast

from ..failover import Failure
from .error import ApiError
from .outcome import Body, Failed, Outcome, Request, read_node_error
from .types import Accepted, Acknowledged, Affected, BatchResponse, LoggedOut, Session

Response = TypeVar("Response")

MIN_UNREACHABLE_OF_ISOLATED = 2
"""A node that misses this many others may be the one that is cut off. With fewer, another node would do no better,
and a retry would seem to succeed as soon as the missing node counts as dead."""


class Call(Generic[Response]):
    queue: str | None = None
    """Replaces the queue for calls of its kind."""
    timeout: float | None = None
    """Replaces the client's timeout."""

    def __init__(self, request: Request, ack_timeout: float | None = None) -> None:
        self.request = request
        """The request for the next attempt."""
        self.ack_timeout = ack_timeout
        """Set if the request waits for acknowledgements, and so must not be resent."""
        self._body: Body = {}
        self._error: ApiError | None = None

    def record(self, outcome: Outcome) -> Failure | None:
        """Records an attempt. Returns its failure if a retry may help."""
        if not isinstance(outcome, Failed):
            self._body, self._error = outcome, None
            return None
        error, earlier = outcome.error, self._error or outcome.error
        maybe_applied = self.request.method != "GET" and (error.maybe_applied or earlier.maybe_applied)
        # One node's error says more than another's silence, or than an attempt that the deadline cut short.
        if error.code in ("connection_failed", "no_response") and earlier.code != "connection_failed":
            error = earlier
        self._error = ApiError(error.code, error.message, status=error.status, maybe_applied=maybe_applied)
        return outcome.failure

    def finish(self) -> Response | ApiError:
        """Returns the result after the last attempt."""
        return self._error or cast(Response, self._body)


class EmitCall(Call[Accepted | Acknowledged]):
    def __init__(self, emit_id: str, body: str, ack_timeout: float | None) -> None:
        super().__init__(Request("POST", "/emit", body, "id" if ack_timeout is None else "responses"), ack_timeout)
        self._id = emit_id

    def finish(self) -> Accepted | Acknowledged | ApiError:
        if self._error:
            self._error.id = self._id
        return super().finish()


class ClusterCall(Call[Response]):
    """A call whose response lists the nodes that it lacks. It keeps the most complete response of its attempts."""

    def __init__(self, request: Request, is_idempotent: bool = True) -> None:
        super().__init__(request)
        self.is_idempotent = is_idempotent
        """Whether the request may be sent to the same address again after a response."""

    @property
    def is_isolated(self) -> bool:
        """Whether all responses so far, and at least one, came from nodes that may be cut off."""
        return len(_unreachable_of(self._body)) >= MIN_UNREACHABLE_OF_ISOLATED

    def record(self, outcome: Outcome) -> Failure | None:
        if self._body and (isinstance(outcome, Failed) or _completeness(outcome) < _completeness(self._body)):
            return None
        return super().record(outcome)


def _unreachable_of(body: Body) -> list[str]:
    unreachable = body.get("unreachable")
    return unreachable if isinstance(unreachable, list) else []


def _completeness(body: Body) -> tuple[int, int]:
    # Only presence has a `count`.
    return -len(_unreachable_of(body)), body.get("count", 0)


class GetSessionCall(ClusterCall[Session]):
    def record(self, outcome: Outcome) -> Failure | None:
        # The isolated node has missed the logout.
        if isinstance(outcome, Failed) and outcome.error.code == "not_found":
            self._body = {}
        return super().record(outcome)


class ConfirmedCall(ClusterCall[Response]):
    """A join or removal, which every node must confirm."""

    def finish(self) -> Response | ApiError:
        unreachable = _unreachable_of(self._body)
        if not unreachable:
            return super().finish()
        message = f"these nodes did not confirm the change: {', '.join(unreachable)}"
        if warning := self._body.get("warning"):
            message += f"; {warning}"
        error = ApiError("unconfirmed", message, maybe_applied=True)
        error.unreachable = unreachable
        return error


class SocketActionCall(ConfirmedCall[Affected]):
    def __init__(self, path: str, body: str) -> None:
        super().__init__(Request("POST", path, body, "sockets"))
        # The largest count of any attempt. A repeated removal no longer finds the sockets that an earlier one removed.
        self._socket_count = 0

    def record(self, outcome: Outcome) -> Failure | None:
        if not isinstance(outcome, Failed) and isinstance(count := outcome["sockets"], int):
            self._socket_count = max(self._socket_count, count)
        return super().record(outcome)

    def finish(self) -> Affected | ApiError:
        if self._body:
            self._body["sockets"] = self._socket_count
        return super().finish()


class DisconnectSocketCall(SocketActionCall):
    def record(self, outcome: Outcome) -> Failure | None:
        if not (isinstance(outcome, Failed) and outcome.error.code == "not_found"):
            return super().record(outcome)
        # A quorum has confirmed that the socket is gone, which settles an earlier, unconfirmed attempt.
        self._body = {}
        if self._socket_count > 0:
            return super().record({"sockets": self._socket_count})
        # The node also disconnects a socket that it reports as not found because it is offline.
        outcome.error.maybe_applied = True
        return super().record(outcome)


class DeleteSessionCall(ConfirmedCall[LoggedOut]):
    def record(self, outcome: Outcome) -> Failure | None:
        is_missing = isinstance(outcome, Failed) and outcome.error.code == "not_found"
        has_ended_earlier = is_missing and self._error is not None and self._error.code == "no_response"
        return super().record({} if has_ended_earlier else outcome)


class BatchCall(Call[BatchResponse]):
    """Several emits, of which only the failed ones are retried."""

    def __init__(self, emits: list[EmitCall]) -> None:
        timeouts = (emit.ack_timeout for emit in emits if emit.ack_timeout is not None)
        super().__init__(_batch_request(emits), max(timeouts, default=None))
        self._emits = self._pending = emits

    def record(self, outcome: Outcome) -> Failure | None:
        failures = [emit.record(_read_result(outcome, index)) for index, emit in enumerate(self._pending)]
        self._pending = [emit for emit, failure in zip(self._pending, failures, strict=True) if failure]
        self.request = _batch_request(self._pending)
        return next(filter(None, failures), None)

    def finish(self) -> BatchResponse | ApiError:
        results = [emit.finish() for emit in self._emits]
        errors = [result for result in results if isinstance(result, ApiError)]
        if not errors:
            return cast(BatchResponse, {"results": results})
        first = errors[0]
        message = f"{len(errors)} of {len(results)} emits failed, the first at index {results.index(first)}"
        maybe_applied = len(errors) < len(results) or any(error.maybe_applied for error in errors)
        error = ApiError(first.code, f"{message}: {first.message}", status=first.status, maybe_applied=maybe_applied)
        error.results = results
        return error


def _batch_request(emits: list[EmitCall]) -> Request:
    return Request("POST", "/emit/batch", f"[{','.join(emit.request.body for emit in emits)}]", "results")


def _read_result(outcome: Outcome, index: int) -> Outcome:
    if isinstance(outcome, Failed):
        return outcome
    results = outcome["results"]
    if isinstance(results, list) and index < len(results) and isinstance(body := results[index], dict):
        return read_node_error(body) or body
    return Failed(ApiError("invalid_response", "the response has no result for this emit", maybe_applied=True))
