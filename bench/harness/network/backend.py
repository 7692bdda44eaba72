"""Emits numbered batches through the HTTP API, and records the outcome of each."""

import asyncio
import json
import math
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import count, cycle

from ..load import Invalid
from ..memory.backend import random_text
from ..memory.client import EVENT_NAME, own_room
from ..memory.net import CONNECTION_ERRORS, Pool, Response
from ..servers.memory import MemoryNode
from ..servers.tidings import HEADERS

REQUEST_TIMEOUT_S = 15
# Each takes a connection. Beyond it, the open loop skips batches, which then are not offered.
MAX_IN_FLIGHT = 6000


@dataclass
class Batch:
    """A request with one event for each of some users. All have the batch's number."""

    number: int
    users: Sequence[int]
    due_at: float = field(default_factory=time.monotonic)
    sent_at: float = math.inf
    answered_at: float = math.inf
    # The users whose events got `kept: true`.
    kept: Sequence[int] = ()
    retry_after_s: int = 1

    @property
    def is_kept(self) -> bool:
        return len(self.kept) == len(self.users)


class Backend:
    """Sends each batch to the next node, on an idle connection or a new one."""

    def __init__(self, nodes: Sequence[MemoryNode], users: int, batch_events: int, size: int):
        self.batches: list[Batch] = []
        self._pools = cycle([Pool(node.private) for node in nodes])
        self._batch_events = batch_events
        self._groups = cycle(range(it, it + batch_events) for it in range(0, users, batch_events))
        # Each user's emit up to its number.
        self._prefixes = [
            f'{{"room":"{room}","event":"{EVENT_NAME}",'
            f'"data":{{"room":"{room}","text":"{random_text(size)}","seq":'.encode()
            for room in map(own_room, range(users))
        ]
        self._in_flight: set[asyncio.Task[None]] = set()

    async def emit_until_kept(self, users: Sequence[int]) -> int:
        """Retries rejected events with the same ids. Returns the number of retried events."""
        number, retried = len(self.batches), 0
        while True:
            batch = Batch(number, users)
            self.batches.append(batch)
            emits = (b'%b%d},"id":"%d-%d"}' % (self._prefixes[it], number, number, it) for it in users)
            await self._send(batch, b"[%b]" % b",".join(emits))
            if batch.is_kept:
                return retried
            users = [user for user in users if user not in batch.kept]
            retried += len(users)
            await asyncio.sleep(batch.retry_after_s)

    async def run_closed_loop(self, callers: int, seconds: float) -> list[Batch]:
        """Keeps this many batches in flight, and returns them once all are answered."""
        first, end_at = len(self.batches), time.monotonic() + seconds

        async def call() -> None:
            while (now := time.monotonic()) < end_at:
                await self._emit(self._add_batch(now))

        await asyncio.gather(*(call() for _ in range(callers)))
        return self.batches[first:]

    async def run_open_loop(self, events_per_s: float, seconds: float) -> list[Batch]:
        """Sends batches on a schedule, whatever the answers. `flush` waits for the last ones."""
        first, started_at = len(self.batches), time.monotonic()
        end_at = started_at + seconds
        for due_at in count(started_at, self._batch_events / events_per_s):
            if (delay := min(due_at, end_at) - time.monotonic()) > 0:
                await asyncio.sleep(delay)
            if max(due_at, time.monotonic()) >= end_at:
                break
            batch = self._add_batch(due_at)
            if len(self._in_flight) < MAX_IN_FLIGHT:
                task = asyncio.create_task(self._emit(batch))
                self._in_flight.add(task)
                task.add_done_callback(self._forget_unless_failed)
        return self.batches[first:]

    async def flush(self) -> None:
        """Waits until every batch is answered or has timed out."""
        await asyncio.gather(*self._in_flight)

    def _forget_unless_failed(self, task: asyncio.Task[None]) -> None:
        if task.cancelled() or not task.exception():
            self._in_flight.remove(task)

    def _add_batch(self, due_at: float) -> Batch:
        self.batches.append(Batch(len(self.batches), next(self._groups), due_at))
        return self.batches[-1]

    async def _emit(self, batch: Batch) -> None:
        suffix = b"%d}}" % batch.number
        emits = (suffix + b",").join([self._prefixes[user] for user in batch.users])
        await self._send(batch, b"[%b%b]" % (emits, suffix))

    async def _send(self, batch: Batch, body: bytes) -> None:
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                response = await self._post(batch, body)
        except CONNECTION_ERRORS:
            return
        batch.answered_at = time.monotonic()
        batch.retry_after_s = int(response.headers.get("retry-after", batch.retry_after_s))
        if response.status == 202:
            results = zip(batch.users, json.loads(response.body)["results"], strict=True)
            batch.kept = tuple(user for user, result in results if result.get("kept"))
        elif response.status != 503:
            raise Invalid(f"failed to emit: {response.status} {response.body.decode()}")

    async def _post(self, batch: Batch, body: bytes) -> Response:
        pool = next(self._pools)
        connection = await pool.take()
        batch.sent_at = time.monotonic()
        return await pool.request(connection, "POST", "/api/v1/emit/batch", HEADERS, body)
