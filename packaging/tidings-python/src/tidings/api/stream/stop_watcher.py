"""Looks for the stops of an event loop's streams with one poll."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field

from ..error import ApiError
from ..routes import Routes
from .batcher import Run
from .log import POLL_INTERVAL_SECONDS, poll_call, stop_room_of

Listeners = dict[Callable[[], None], str]
"""The room of each stream, by the function that stops it."""


@dataclass
class _Watch:
    listeners: Listeners = field(default_factory=dict)
    begun: asyncio.Event = field(default_factory=asyncio.Event)
    is_recoverable: bool = False
    error: Exception | None = None
    task: asyncio.Task[None] | None = None


class StopWatcher:
    def __init__(self, routes: Routes, run: Run) -> None:
        self._routes = routes
        self._run = run
        self._watches: dict[object, _Watch] = {}

    async def watch(self, room: str, namespace: str | None, on_stop: Callable[[], None]) -> Callable[[], object]:
        """Reports later stops until the returned function is called.

        Without a recoverable stop room, it polls the stream's own.
        """
        for watched in (stop_room_of(room), room):
            key = (asyncio.get_running_loop(), namespace, watched)
            watch = self._watches.setdefault(key, _Watch())
            if not watch.task:
                watch.task = asyncio.create_task(self._follow(key, watched, namespace, watch))
            watch.listeners[on_stop] = room
            try:
                await watch.begun.wait()
            except asyncio.CancelledError:
                del watch.listeners[on_stop]
                raise
            if watch.error:
                raise watch.error
            if watch.is_recoverable:
                break
        return lambda: watch.listeners.pop(on_stop, None)

    async def _follow(self, key: object, room: str, namespace: str | None, watch: _Watch) -> None:
        try:
            marker = self._routes.emit({"room": room, "namespace": namespace, "event": "watch"})
            after = (await self._run(marker)).get("offset")
            watch.is_recoverable = after is not None
            watch.begun.set()
            while watch.is_recoverable and watch.listeners:
                await asyncio.sleep(POLL_INTERVAL_SECONDS)
                if watch.listeners:
                    after = await self._poll(room, namespace, after, watch.listeners)
        except Exception as error:
            watch.error = error
        finally:
            watch.begun.set()
            del self._watches[key]

    async def _poll(self, room: str, namespace: str | None, after: str | None, listeners: Listeners) -> str | None:
        """Returns the next offset. Ignores errors, because a lasting one also fails the streams' writes."""
        try:
            page = await self._run(poll_call(self._routes, room, namespace, after))
        except ApiError as error:
            return None if error.code == "gone" else after
        stopped = {(it["except"] or [room])[0] for it in page["events"] if it["event"] == "end"}
        for on_stop in [on_stop for on_stop, name in listeners.items() if name in stopped]:
            on_stop()
        up_to: str = page["upTo"]
        return up_to if page["next"] is None else await self._poll(room, namespace, up_to, listeners)
