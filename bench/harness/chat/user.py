"""A user who stays subscribed to their rooms."""

import asyncio
import math
import random
import time
from collections.abc import Callable, Sequence
from functools import partial

from ..memory.net import CONNECTION_ERRORS
from ..memory.subscriber import CONNECT_TIMEOUT_S, backoff_s
from .client import Client


class User:
    """Reconnects as socket.io-client does, and subscribes again unless it has recovered."""

    def __init__(self, number: int, room_ids: list[str], on_event: Callable[["User", bytes], None]):
        self.number = number
        self.client = Client(number, partial(on_event, self))
        self.ready = asyncio.Event()
        # Infinite while the user is offline.
        self.ready_at = math.inf
        # Infinite from `recovered: false` until the next acknowledgement.
        self.subscribed_at = math.inf
        # For each connection, the numbers of its emits in order of arrival.
        self.received: list[list[int]] = []
        self.recovery_seconds: list[float] = []
        # The start and end of each subscription that ended with `recovered: false`.
        self.past_subscriptions: list[tuple[float, float]] = []
        self.errors: list[str] = []
        self._room_ids = room_ids

    @property
    def failed_recoveries(self) -> int:
        return len(self.past_subscriptions)

    async def run(self, addresses: Sequence[str]) -> None:
        """Stays connected to one of `addresses`, which the caller may change."""
        address, attempts = addresses[self.number % len(addresses)], 0
        while True:
            try:
                async with asyncio.timeout(CONNECT_TIMEOUT_S):
                    await self._join(address)
                self.ready_at, attempts = time.monotonic(), 0
                self.ready.set()
                await self.client.wait_closed()
            except CONNECTION_ERRORS as error:
                self.errors.append(repr(error))
            finally:
                self.drop()
            await asyncio.sleep(backoff_s(attempts))
            address, attempts = random.choice(addresses), attempts + 1

    def drop(self) -> None:
        """Closes the connection without a DISCONNECT."""
        self.client.drop()
        self.ready_at = math.inf
        self.ready.clear()

    async def _join(self, address: str) -> None:
        self.received.append([])
        started_at = time.monotonic()
        if await self.client.connect(address):
            self.recovery_seconds.append(time.monotonic() - started_at)
        elif self.subscribed_at < math.inf:
            self.past_subscriptions.append((self.subscribed_at, started_at))
            self.subscribed_at = math.inf
        if self.subscribed_at == math.inf:
            await self.client.request("subscribe:chat", {"ids": self._room_ids})
            self.subscribed_at = time.monotonic()
