"""Interprets the response to one attempt."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any

from ..decoding import loads
from ..diagnosis import address_hint, key_hint
from ..failover import Failure, classify_code
from .error import ApiError

UNKNOWN_ROUTE = "there is nothing at this path"
"""The public listener's `not_found`, which must not pass for a session that has already ended."""

Body = dict[str, Any]


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    """The path below `/api/v1`, with its query."""
    body: str = ""
    expects: str = ""
    """A field of every successful response, which tells it from that of another server. Logouts have none."""


@dataclass(frozen=True)
class Attempt:
    address: str
    request: Request
    connect_timeout: float
    timeout: float


@dataclass(frozen=True)
class Failed:
    error: ApiError
    failure: Failure | None = None
    """Set if the attempt may be retried."""


Outcome = Body | Failed


@dataclass(frozen=True)
class CutOff:
    """A successful response of a node that lacks a quorum that other nodes may have."""

    body: Body


def read_response(attempt: Attempt, key: str, status: int, retry_after: str, content: bytes) -> Outcome:
    body = {} if status == 204 else _parse_object(content)
    expects = attempt.request.expects
    if status < 300 and body is not None and (not expects or expects in body):
        return body
    failed = read_node_error(body or {}, key_hint(status, key))
    if failed is None or failed.error.message == UNKNOWN_ROUTE:
        failed = _describe_foreign_response(attempt.address, status)
    failed.error.status = status
    if failed.failure and retry_after.isdecimal():
        return Failed(failed.error, replace(failed.failure, retry_after=float(retry_after)))
    return failed


def read_node_error(body: Body, hint: str = "") -> Failed | None:
    """Returns the error in a node's response, or in one result of a batch."""
    error = body.get("error")
    if not isinstance(error, dict) or not isinstance(code := error.get("code"), str):
        return None
    kind = classify_code(code)
    # These can also end a write that is in progress.
    maybe_applied = code in ("unavailable", "draining", "internal")
    message = f"{error.get('message')}{hint and f'; {hint}'}"
    return Failed(ApiError(code, message, maybe_applied=maybe_applied), Failure(kind) if kind else None)


def _describe_foreign_response(address: str, status: int) -> Failed:
    """Describes a response from a proxy, or from another server at a wrong address."""
    message = f"a proxy at {address} responded with {status}"
    if status == 413:
        return Failed(ApiError("too_large", message))
    if status == 429:
        return Failed(ApiError("rate_limited", message), Failure("unavailable"))
    if status >= 500:
        return Failed(ApiError("no_response", message, maybe_applied=True), Failure("no_response"))
    message = f"the response with status {status} is not from a node's API; {address_hint(address)}"
    return Failed(ApiError("invalid_response", message, maybe_applied=status < 300))


def _parse_object(content: bytes) -> Body | None:
    try:
        value = loads(content)
    except ValueError:
        return None
    return value if isinstance(value, dict) else None
