"""The error of a failed call."""

from __future__ import annotations

from ..failover import classify_code
from .types import Accepted, Acknowledged


class ApiError(Exception):
    """A call of `Api` or `AsyncApi` has failed."""

    id: str | None = None
    """The emit's id, with which you can send it again."""
    unreachable: list[str] | None = None
    """With the code `unconfirmed`: the nodes that did not confirm."""
    results: list[Accepted | Acknowledged | ApiError] | None = None
    """For a batch: the response or error of each emit."""

    def __init__(self, code: str, message: str, *, status: int | None = None, maybe_applied: bool = False) -> None:
        # With both arguments, so that Celery and multiprocessing can unpickle the error.
        super().__init__(code, message)
        self.code = code
        """The node's error code, or `connection_failed`, `no_response`, `invalid_response` or `unconfirmed`."""
        self.message = message
        self.status = status
        """The HTTP status, if the request as a whole got an error response."""
        self.maybe_applied = maybe_applied
        """True if the event may have been stored or delivered, or the change made. False if it certainly was not."""

    def __str__(self) -> str:
        return f"{self.code}: {self.message}"


def is_outage(error: ApiError) -> bool:
    return error.code in ("connection_failed", "no_response") or classify_code(error.code) is not None
