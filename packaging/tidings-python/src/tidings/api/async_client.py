"""The client for asyncio."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable
from functools import cached_property
from typing import TYPE_CHECKING, overload

from . import types
from .base import BaseApi
from .calls import Call, Response
from .error import ApiError, is_outage
from .retries import Retries, queue_of
from .stream.asynchronous import AsyncStream
from .stream.batcher import Batcher
from .stream.log import StreamLog
from .stream.stop_watcher import StopWatcher

if TYPE_CHECKING:
    from .transport import AsyncTransport


class AsyncApi(BaseApi["AsyncTransport"]):
    """`Api` for asyncio. Event loops and forked processes can share one."""

    @overload
    async def emit(self, emit: types.EmitWithAck) -> types.Acknowledged: ...  # type: ignore[overload-overlap]

    @overload
    async def emit(self, emit: types.Emit | types.TradingEmit) -> types.Accepted: ...

    async def emit(self, emit: types.AnyEmit) -> types.Accepted | types.Acknowledged:
        """Emits an event. With `ack`, returns the clients' acknowledgements."""
        return await self._run(self._routes.emit(emit))

    async def emit_batch(self, emits: Iterable[types.AnyEmit]) -> types.BatchResponse:
        """Emits up to 1,000 events in order. If any fails, raises an error with the `results` of all."""
        return await self._run(self._routes.emit_batch(emits))

    async def create_session(self, session: types.NewSession) -> types.Session:
        """Creates a session, or replaces the one with the same `sessionID`."""
        return await self._run(self._routes.create_session(session))

    async def get_session(self, session_id: str) -> types.Session:
        return await self._run(self._routes.get_session(session_id))

    async def delete_session(self, session_id: str) -> types.LoggedOut:
        """Ends a session, and disconnects its sockets."""
        return await self._run(self._routes.delete_session(session_id))

    async def log_out_user(self, user_id: str) -> types.LoggedOut:
        """Ends a user's sessions, revokes their tokens, and disconnects their sockets."""
        return await self._run(self._routes.log_out_user(user_id))

    async def log_out_device(self, user_id: str, device: str) -> types.LoggedOut:
        """Revokes the tokens of one device, and disconnects its sockets."""
        return await self._run(self._routes.log_out_device(user_id, device))

    async def join(self, room: str, members: types.Members) -> types.Affected:
        """Adds connected sockets to a room."""
        return await self._run(self._routes.join(room, members))

    async def leave(self, room: str, members: types.Members) -> types.Affected:
        """Removes sockets from a room, also those that are offline and could recover."""
        return await self._run(self._routes.leave(room, members))

    async def disconnect_user(self, user_id: str, options: types.Disconnect | None = None) -> types.Affected:
        return await self._run(self._routes.disconnect_user(user_id, options))

    async def disconnect_socket(self, socket_id: str, options: types.Disconnect | None = None) -> types.Affected:
        return await self._run(self._routes.disconnect_socket(socket_id, options))

    async def presence(self, room: str, query: types.PageQuery | None = None) -> types.Presence:
        """Returns one page of the users in a room."""
        return await self._run(self._routes.presence(room, query))

    async def occupied_rooms(self, channel: str, query: types.OccupiedRoomsQuery | None = None) -> types.OccupiedRooms:
        """Returns one page of a channel's occupied rooms. The hook's reports continue the list."""
        return await self._run(self._routes.occupied_rooms(channel, query))

    async def history(self, room: str, query: types.HistoryQuery | None = None) -> types.History:
        """Returns one page of a recoverable room's events."""
        return await self._run(self._routes.history(room, query))

    async def offset(self, room: str, *, namespace: str | None = None) -> str | None:
        """Returns the offset after a recoverable room's newest event, or `None` if no node tells it within a second."""
        try:
            return (await self._run(self._routes.offset(room, namespace, self._timeout)))["upTo"]
        except ApiError as error:
            if is_outage(error):
                return None
            raise

    def stream(self, room: str, *, namespace: str | None = None) -> AsyncStream:
        """Returns a context manager that writes a stream to a new recoverable room."""
        return AsyncStream(StreamLog(self._routes, room, namespace), self._run, self._batcher, self._stops)

    async def stop_stream(self, room: str, *, namespace: str | None = None) -> None:
        """Stops a stream, whichever process writes it. Has no effect on one that has ended."""
        log = StreamLog(self._routes, room, namespace)
        log.check_stored(await self._run(log.stop()))
        await self._run(log.announce_stop())

    async def delete_history(self, room: str, query: types.DeleteHistoryQuery | None = None) -> types.DeletedHistory:
        """Deletes a room's stored events and last values."""
        return await self._run(self._routes.delete_history(room, query))

    async def aclose(self) -> None:
        """Closes this event loop's connections. A later call opens new ones."""
        await self._transport.get().aclose()

    async def __aenter__(self) -> AsyncApi:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    @cached_property
    def _batcher(self) -> Batcher:
        return Batcher(self._run)

    @cached_property
    def _stops(self) -> StopWatcher:
        return StopWatcher(self._routes, self._run)

    async def _run(self, call: Call[Response]) -> Response:
        transport, called_at = self._transport.get(), time.monotonic()
        async with transport.turns(queue_of(call)):
            retries = Retries(call, self._shared, self._timeout, called_at)
            while (delay := retries.record(await transport.send(retries.next_attempt()))) is not None:
                await asyncio.sleep(delay)
                if retries.is_expired():
                    break
        return retries.result()

    @staticmethod
    def _import_transport() -> type[AsyncTransport]:
        from .transport import AsyncTransport

        return AsyncTransport
