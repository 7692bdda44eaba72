"""Encodes the call of each route."""

from __future__ import annotations

import json
import re
import secrets
from collections.abc import Iterable, Mapping
from typing import Any
from urllib.parse import quote, urlencode

from ..encoding import Encoder, Serializer
from .calls import (
    BatchCall,
    Call,
    ClusterCall,
    ConfirmedCall,
    DeleteSessionCall,
    DisconnectSocketCall,
    EmitCall,
    GetSessionCall,
    SocketActionCall,
)
from .error import ApiError
from .outcome import Request
from .types import DeletedHistory, History, LoggedOut, OccupiedRooms, Presence, Session

MAX_ACK_TIMEOUT_MS = 60_000
OFFSET_TIMEOUT_SECONDS = 1.0

Fields = Mapping[str, Any]


class Routes:
    def __init__(self, encoder: Encoder | None) -> None:
        self._serializer = Serializer(encoder)

    def emit(self, emit: Fields) -> EmitCall:
        if not isinstance(emit, Mapping):
            raise ApiError("invalid_params", "an emit must be a dict, with keys such as room, event and data")
        emit_id = secrets.token_urlsafe(16) if emit.get("id") is None else emit["id"]
        return EmitCall(emit_id, self.encode({**emit, "id": emit_id}), _read_ack_timeout(emit.get("ack")))

    def emit_batch(self, emits: Iterable[Fields]) -> BatchCall:
        return BatchCall([self.emit(emit) for emit in emits])

    def create_session(self, session: Fields) -> Call[Session]:
        # Without an id, each attempt leaves an unused session behind.
        has_id = isinstance(session, Mapping) and bool(session.get("sessionID"))
        return ClusterCall(Request("POST", "/sessions", self.encode(session), "sessionID"), is_idempotent=has_id)

    def get_session(self, session_id: str) -> Call[Session]:
        return GetSessionCall(Request("GET", self._path("sessions", session_id), expects="sessionID"))

    def delete_session(self, session_id: str) -> DeleteSessionCall:
        return DeleteSessionCall(Request("DELETE", self._path("sessions", session_id)))

    def log_out_user(self, user_id: str) -> Call[LoggedOut]:
        return ConfirmedCall(Request("DELETE", self._path("users", user_id, "sessions")))

    def log_out_device(self, user_id: str, device: str) -> Call[LoggedOut]:
        return ConfirmedCall(Request("DELETE", self._path("users", user_id, "devices", device)))

    def join(self, room: str, members: Fields) -> SocketActionCall:
        return SocketActionCall(self._path("rooms", room, "join"), self.encode(members))

    def leave(self, room: str, members: Fields) -> SocketActionCall:
        return SocketActionCall(self._path("rooms", room, "leave"), self.encode(members))

    def disconnect_user(self, user_id: str, options: Fields | None) -> SocketActionCall:
        return SocketActionCall(self._path("users", user_id, "disconnect"), self.encode(options or {}))

    def disconnect_socket(self, socket_id: str, options: Fields | None) -> SocketActionCall:
        return DisconnectSocketCall(self._path("sockets", socket_id, "disconnect"), self.encode(options or {}))

    def presence(self, room: str, query: Fields | None) -> Call[Presence]:
        path = self._path("rooms", room, "presence") + _encode_query(query)
        return ClusterCall(Request("GET", path, expects="users"))

    def occupied_rooms(self, channel: str, query: Fields | None) -> Call[OccupiedRooms]:
        path = self._path("channels", channel, "occupied") + _encode_query(query)
        return Call(Request("GET", path, expects="rooms"))

    def history(self, room: str, query: Fields | None) -> Call[History]:
        path = self._path("rooms", room, "history") + _encode_query(query)
        return ClusterCall(Request("GET", path, expects="events"))

    def offset(self, room: str, namespace: str | None, timeout: float) -> Call[History]:
        call = self.history(room, {"namespace": namespace, "order": "newest", "limit": 1})
        call.queue, call.timeout = "offsets", min(timeout, OFFSET_TIMEOUT_SECONDS)
        return call

    def delete_history(self, room: str, query: Fields | None) -> Call[DeletedHistory]:
        return Call(Request("DELETE", self._path("rooms", room, "history") + _encode_query(query), expects="upTo"))

    def encode(self, value: object) -> str:
        try:
            return self._serializer.dumps(value)
        except Exception as error:  # The application's encoder may raise anything.
            raise ApiError("invalid_params", f"cannot encode the request as JSON: {error}") from error

    def _path(self, *segments: object) -> str:
        # As in a body, so that a UUID works, and `None` does not become a name.
        names = json.loads(self.encode(segments))
        for name in names:
            # URLs resolve `.` and `..`, which would select another route.
            if type(name) not in (str, int) or re.search(r"\A\.{0,2}\Z|[\ud800-\udfff]", str(name)):
                shown = "a dict" if isinstance(name, dict) else repr(name)
                raise ApiError("invalid_params", f"{shown} cannot be used as a name or id in a path")
        return "".join(f"/{quote(str(name), safe='')}" for name in names)


def _read_ack_timeout(ack: object) -> float | None:
    if ack is None:
        return None
    # The node rejects a timeout that is out of range.
    timeout_ms = ack.get("timeoutMs") if isinstance(ack, Mapping) else None
    return min(max(timeout_ms, 0), MAX_ACK_TIMEOUT_MS) / 1000 if isinstance(timeout_ms, int) else 0.0


def _encode_query(query: Fields | None) -> str:
    text = urlencode({name: value for name, value in (query or {}).items() if value is not None}, errors="replace")
    return text and f"?{text}"
