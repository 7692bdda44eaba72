"""A client that reconnects, recovers and records its events."""

import asyncio
import random
import time
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any

from .audit import Subscription
from .client import SHARED_ROOM, Client, own_room
from .net import CONNECTION_ERRORS, Connection, connect_client
from .transports import WebSocket

# The defaults of socket.io-client.
MIN_BACKOFF_S, MAX_BACKOFF_S, JITTER = 1, 5, 0.5
CONNECT_TIMEOUT_S = 20
PONG_INTERVAL_S = 10


class Subscriber:
    """Stays subscribed to the shared room and its own."""

    def __init__(self, user: int, address: str, on_event: Callable[[Any], None] = lambda _: None):
        self.room = own_room(user)
        self.subscriptions: list[Subscription] = []
        self.ready = asyncio.Event()
        self.failed_recoveries = 0
        self.disconnects = 0
        # The node for the next connection.
        self.address = address
        self._on_event = on_event
        self._client = Client(user, self._record)
        self._current: dict[str, Subscription] = {}
        self._is_subscribed = False

    def start(self) -> None:
        """Connects at once, and with backoff after each failure."""
        self._task = asyncio.create_task(self._run())

    def stall(self) -> None:
        """Stops reading. The client does not reconnect until it is dropped and started again."""
        self._task.cancel()
        self._task = asyncio.create_task(self._keep_alive(self._connection))

    async def drop(self) -> None:
        """Closes the connection without a DISCONNECT."""
        self._task.cancel()
        with suppress(asyncio.CancelledError):
            await self._task
        self._connection.close()
        self.ready.clear()

    def has_received(self, room: str, number: int) -> bool:
        """Whether the current subscription has received this event of the room, or a later one."""
        return max(self._current[room].received, default=-1) >= number

    async def _run(self) -> None:
        attempts = 0
        while True:
            with suppress(*CONNECTION_ERRORS):
                await self._serve_connection()
            if self.ready.is_set():
                self.ready.clear()
                self.disconnects += 1
                attempts = 0
            await asyncio.sleep(backoff_s(attempts))
            attempts += 1

    async def _serve_connection(self) -> None:
        """Leaves the connection open if it is cancelled, for `stall`."""
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            self._connection = await connect_client(self.address)
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                await self._join()
            self.ready.set()
            await self._client.listen()
        except CONNECTION_ERRORS:
            self._connection.close()
            raise

    async def _join(self) -> None:
        if not await self._client.connect(WebSocket(self._connection)):
            self._reset_subscriptions()
        if not self._is_subscribed:
            await self._client.subscribe()
            self._is_subscribed = True
            for subscription in self._current.values():
                subscription.acknowledged_at = time.monotonic()

    def _reset_subscriptions(self) -> None:
        if self._current:
            self.failed_recoveries += 1
        for subscription in self._current.values():
            subscription.has_ended = True
        self._current = {room: Subscription(room) for room in (SHARED_ROOM, self.room)}
        self.subscriptions += self._current.values()
        self._is_subscribed = False

    async def _keep_alive(self, connection: Connection) -> None:
        """Sends pongs without reading, so that the ping timeout does not free the node's queue."""
        transport = connection.writer.transport
        assert isinstance(transport, asyncio.Transport), "a TCP transport can also read"
        transport.pause_reading()
        with suppress(*CONNECTION_ERRORS), closing(connection):
            while True:
                await asyncio.sleep(PONG_INTERVAL_S)
                await self._client.pong()

    def _record(self, data: Any) -> None:
        self._current[data["room"]].received.append(data["seq"])
        self._on_event(data)


def backoff_s(attempts: int) -> float:
    """Returns the delay before a reconnect, after this many failed attempts."""
    delay = MIN_BACKOFF_S * 2.0**attempts * random.uniform(1 - JITTER, 1 + JITTER)
    return min(delay, MAX_BACKOFF_S)
