"""A stream's room and its unsent chunks, for both writers. Does no I/O. docs/streams.md describes the events."""

from __future__ import annotations

import re
import secrets
from typing import Any

from ..calls import Call, EmitCall
from ..error import ApiError, is_outage
from ..routes import Routes
from ..types import Accepted, Acknowledged, History

BATCH_INTERVAL_SECONDS = 0.05
HEARTBEAT_INTERVAL_SECONDS = 3.0
"""Leaves time for a failover before readers give up, after 15 s."""
POLL_INTERVAL_SECONDS = 0.5
"""Leaves time for the requests within the second in which a stop takes effect."""
WRITE_TIMEOUT_SECONDS = 60.0
"""How long the events of a running stream are retried. Its readers wait through an outage too."""
MAX_PENDING_LENGTH = 32 * 1024
"""A write waits while this much JSON is unsent."""
PAGE_SIZE = 1000


class StreamStopped(Exception):
    """`stop_stream` has ended the stream."""


def stop_room_of(room: str) -> str:
    """Returns the room in which all streams of a channel such as `answer:{user}:{id}` announce their stops."""
    return re.sub(":[^:]*", ":~", str(room))


def poll_call(routes: Routes, room: str, namespace: str | None, after: str | None) -> Call[History]:
    call = routes.history(room, {"namespace": namespace, "after": after, "limit": PAGE_SIZE})
    call.queue = "polls"
    return call


class StreamLog:
    def __init__(self, routes: Routes, room: str, namespace: str | None) -> None:
        self._routes = routes
        self.room = room
        self.namespace = namespace
        self._start_id = ""
        self._offset: str | None = None
        self._chunk_count = 0
        self._pending: list[str] = []
        self._pending_length = 0
        self._outcome: object = None
        self.error: Exception | None = None
        """Why the room takes no more chunks: a stop, or a failed write."""
        self.is_open = False
        """Whether the application is in the stream's block."""

    @property
    def is_full(self) -> bool:
        return self._pending_length >= MAX_PENDING_LENGTH and not self.error

    @property
    def has_news(self) -> bool:
        """Whether the sender has something to do before the next heartbeat."""
        return bool(self._pending or self.error or not self.is_open)

    @property
    def is_over(self) -> bool:
        return bool(self.error) or not (self.is_open or self._pending)

    @property
    def needs_end(self) -> bool:
        return self._outcome is None and not (isinstance(self.error, ApiError) and is_outage(self.error))

    def add(self, chunk: object) -> None:
        if self.error:
            raise self.error
        if not self.is_open:
            raise RuntimeError("write to a stream inside its `with` block")
        text = self._routes.encode(chunk)
        self._pending.append(text)
        self._pending_length += len(text)

    def start(self) -> EmitCall:
        if self._start_id:
            raise RuntimeError("a stream can be entered only once")
        self._start_id = secrets.token_urlsafe(16)
        return self._emit("chunks", [0, []], self._start_id)

    def take(self) -> EmitCall:
        """Returns the event for the unsent chunks. Without any, it is a heartbeat."""
        emit_id = secrets.token_urlsafe(16)
        fields = {"room": self.room, "namespace": self.namespace, "id": emit_id, "event": "chunks"}
        body = f'{self._routes.encode(fields)[:-1]},"args":[{self._chunk_count},[{",".join(self._pending)}]]}}'
        self._chunk_count += len(self._pending)
        self._pending, self._pending_length = [], 0
        call = EmitCall(emit_id, body, None)
        call.timeout = WRITE_TIMEOUT_SECONDS
        return call

    def end(self, has_failed: bool) -> EmitCall:
        finished = {"outcome": "finished", "count": self._chunk_count}
        call = self._emit("end", [{"outcome": "failed"} if has_failed or self.error else finished])
        call.timeout = WRITE_TIMEOUT_SECONDS
        return call

    def stop(self) -> EmitCall:
        return self._emit("end", [{"outcome": "stopped"}])

    def announce_stop(self) -> EmitCall:
        """Unlike the data, `except` is shown to no client that might get into the stop room."""
        target = {"room": stop_room_of(self.room), "namespace": self.namespace}
        return self._routes.emit({**target, "event": "end", "except": self.room})

    def poll(self) -> Call[History]:
        return poll_call(self._routes, self.room, self.namespace, self._offset)

    def record_stop(self) -> None:
        self._outcome = "stopped"
        self.error = StreamStopped(f"the stream in {self.room} was stopped")

    def check_stored(self, response: Accepted | Acknowledged) -> None:
        if "offset" not in response:
            raise ApiError("invalid_params", f"a stream needs a recoverable room, and {self.room} is not one")

    def record_first_page(self, page: History) -> None:
        """Of two writers, the one whose event is first in the room wins. Readers ignore the other's."""
        first = next((it for it in page["events"] if it["event"] == "chunks"), None)
        self.record_page(page)
        if (first and first["id"] != self._start_id) or self._outcome not in (None, "stopped"):
            raise ApiError("conflict", f"{self.room} already has a stream; give each stream a new room")
        if self.error:
            raise self.error
        self.is_open = True

    def record_page(self, page: History) -> bool:
        """Notes the room's first `end`, which is the one that readers get. Returns whether to read on."""
        self._offset = page["upTo"]
        end = next((it["args"] for it in page["events"] if it["event"] == "end"), None)
        if end and isinstance(end[0], dict) and self._outcome is None:
            self._outcome = end[0].get("outcome")
        if self._outcome == "stopped" or (self._outcome and self.is_open):
            self.record_stop()
        return page["next"] is not None and self._outcome is None

    def record_poll_error(self, error: ApiError) -> None:
        """Ignores other errors, because a lasting one also fails the next write."""
        if error.code == "gone":
            self._offset = None

    def _emit(self, event: str, args: list[Any], emit_id: str | None = None) -> EmitCall:
        target = {"room": self.room, "namespace": self.namespace}
        return self._routes.emit({**target, "id": emit_id, "event": event, "args": args})
