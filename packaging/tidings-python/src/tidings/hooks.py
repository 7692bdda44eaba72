"""Verifies the requests that a node sends to a hook."""

from __future__ import annotations

import hmac
import re
import time
from typing import Any, TypedDict

from .decoding import loads

MAX_AGE_SECONDS = 300


class HookError(Exception):
    """A hook request is unsigned, forged or too old. Respond with 401."""


class Sender(TypedDict):
    claims: dict[str, Any] | None
    rooms: list[str]


class _OptionalFields(TypedDict, total=False):
    room: str
    """For `room-occupied:`, `room-empty:`, `user-joined:` and `user-left:`, which have no `socket`."""
    rooms: list[str]
    """For a subscription or snapshot: its rooms."""
    others: bool
    """For a `disconnect`: whether the user has another socket."""
    sender: Sender


class HookEvent(_OptionalFields):
    id: str
    """Stays the same if the node retries the event."""
    seq: int
    event: str
    socket: str
    user: str | None
    namespace: str
    args: list[Any]
    """Untrusted input, if it comes from a client."""
    ack: bool
    """Whether the client expects an acknowledgement."""


def verify_hook(body: bytes | bytearray | str, signature: str | None, secret: str) -> list[HookEvent]:
    """Returns the events of a hook request. Raises `HookError` unless a node signed it within five minutes.

    `body` is the body as it arrived, and `signature` the header `Tidings-Signature`.
    """
    if not secret or not isinstance(secret, str):
        raise TypeError("verify_hook needs the hook's secret, as a string")
    header = re.match(r"t=([0-9]{1,15}),v1=([0-9a-f]{64})(,|\Z)", signature or "")
    if not header:
        raise HookError("the header Tidings-Signature is missing or malformed")
    content = body.encode(errors="replace") if isinstance(body, str) else body
    if not isinstance(content, (bytes, bytearray)):
        raise TypeError("verify_hook needs the raw body, as bytes or a string")
    expected = hmac.new(secret.encode(), f"{header[1]}.".encode() + content, "sha256").hexdigest()
    if not hmac.compare_digest(header[2], expected):
        raise HookError("the signature does not match; check the secret, and pass the raw body")
    if abs(time.time() - int(header[1])) > MAX_AGE_SECONDS:
        raise HookError("the request was not signed within five minutes of now; check the clocks")
    events: list[HookEvent] = loads(content)["events"]
    return events
