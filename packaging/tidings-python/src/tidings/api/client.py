"""The blocking client."""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import TYPE_CHECKING, overload

from . import types
from .base import BaseApi
from .calls import Call, Response
from .error import ApiError, is_outage
from .retries import Retries, queue_of
from .stream.blocking import Stream
from .stream.log import StreamLog

if TYPE_CHECKING:
    from .transport import Transport


class Api(BaseApi["Transport"]):
    """A client of the HTTP API. Each call returns the node's response, or raises `ApiError`.

    Threads and forked processes can share one.
    """

    @overload
    def emit(self, emit: types.EmitWithAck) -> types.Acknowledged: ...  # type: ignore[overload-overlap]

    @overload
    def emit(self, emit: types.Emit | types.TradingEmit) -> types.Accepted: ...

    def emit(self, emit: types.AnyEmit) -> types.Accepted | types.Acknowledged:
        """Emits an event. With `ack`, returns the clients' acknowledgements."""
        return self._run(self._routes.emit(emit))

    def emit_batch(self, emits: Iterable[types.AnyEmit]) -> types.BatchResponse:
        """Emits up to 1,000 events in order. If any fails, raises an error with the `results` of all."""
        return self._run(self._routes.emit_batch(emits))

    def create_session(self, session: types.NewSession) -> types.Session:
        """Creates a session, or replaces the one with the same `sessionID`."""
        return self._run(self._routes.create_session(session))

    def get_session(self, session_id: str) -> types.Session:
        return self._run(self._routes.get_session(session_id))

    def delete_session(self, session_id: str) -> types.LoggedOut:
        """Ends a session, and disconnects its sockets."""
        return self._run(self._routes.delete_session(session_id))

    def log_out_user(self, user_id: str) -> types.LoggedOut:
        """Ends a user's sessions, revokes their tokens, and disconnects their sockets."""
        return self._run(self._routes.log_out_user(user_id))

    def log_out_device(self, user_id: str, device: str) -> types.LoggedOut:
        """Revokes the tokens of one device, and disconnects its sockets."""
        return self._run(self._routes.log_out_device(user_id, device))

    def join(self, room: str, members: types.Members) -> types.Affected:
        """Adds connected sockets to a room."""
        return self._run(self._routes.join(room, members))

    def leave(self, room: str, members: types.Members) -> types.Affected:
        """Removes sockets from a room, also those that are offline and could recover."""
        return self._run(self._routes.leave(room, members))

    def disconnect_user(self, user_id: str, options: types.Disconnect | None = None) -> types.Affected:
        return self._run(self._routes.disconnect_user(user_id, options))

    def disconnect_socket(self, socket_id: str, options: types.Disconnect | None = None) -> types.Affected:
        return self._run(self._routes.disconnect_socket(socket_id, options))

    def presence(self, room: str, query: types.PageQuery | None = None) -> types.Presence:
        """Returns one page of the users in a room."""
        return self._run(self._routes.presence(room, query))

    def occupied_rooms(self, channel: str, query: types.OccupiedRoomsQuery | None = None) -> types.OccupiedRooms:
        """Returns one page of a channel's occupied rooms. The hook's reports continue the list."""
        return self._run(self._routes.occupied_rooms(channel, query))

    def history(self, room: str, query: types.HistoryQuery | None = None) -> types.History:
        """Returns one page of a recoverable room's events."""
        return self._run(self._routes.history(room, query))

    def offset(self, room: str, *, namespace: str | None = None) -> str | None:
        """Returns the offset after a recoverable room's newest event, or `None` if no node tells it within a second."""
        try:
            return self._run(self._routes.offset(room, namespace, self._timeout))["upTo"]
        except ApiError as error:
            if is_outage(error):
                return None
            raise

    def stream(self, room: str, *, namespace: str | None = None) -> Stream:
        """Returns a context manager that writes a stream to a new recoverable room."""
        return Stream(StreamLog(self._routes, room, namespace), self._run)

    def stop_stream(self, room: str, *, namespace: str | None = None) -> None:
        """Stops a stream, whichever process writes it. Has no effect on one that has ended."""
        log = StreamLog(self._routes, room, namespace)
        log.check_stored(self._run(log.stop()))
        self._run(log.announce_stop())

    def delete_history(self, room: str, query: types.DeleteHistoryQuery | None = None) -> types.DeletedHistory:
        """Deletes a room's stored events and last values."""
        return self._run(self._routes.delete_history(room, query))

    def close(self) -> None:
        """Closes this process's connections. A later call opens new ones."""
        self._transport.get().close()

    def __enter__(self) -> Api:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _run(self, call: Call[Response]) -> Response:
        transport, called_at = self._transport.get(), time.monotonic()
        with transport.turns(queue_of(call)):
            retries = Retries(call, self._shared, self._timeout, called_at)
            while (delay := retries.record(transport.send(retries.next_attempt()))) is not None:
                time.sleep(delay)
                if retries.is_expired():
                    break
        return retries.result()

    @staticmethod
    def _import_transport() -> type[Transport]:
        from .transport import Transport

        return Transport
