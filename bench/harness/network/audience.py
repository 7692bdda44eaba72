"""Subscribers on all nodes, and what they have received."""

import asyncio
import time
from collections.abc import Iterable, Sequence
from typing import Any

from ..load import Invalid
from ..memory.subscriber import Subscriber
from ..memory.tasks import for_each
from ..servers.memory import Deployment
from .backend import Batch

CONCURRENT_CONNECTS = 200
CONNECT_TIMEOUT_S = 60
DELIVERY_TIMEOUT_S = 10
AUDIT_INTERVAL_S = 0.5


class Audience:
    """One subscriber for each of these users' rooms."""

    def __init__(self, cluster: Deployment, users: Iterable[int]):
        self.subscribers = {
            user: Subscriber(user, cluster.address_for(user), self._record) for user in users
        }
        # By number, when a batch's latest event arrived.
        self._delivered_at: dict[int, float] = {}

    async def connect(self) -> None:
        """Returns once all have subscribed."""

        async def start(subscriber: Subscriber) -> None:
            subscriber.start()
            await subscriber.ready.wait()

        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                await for_each(self.subscribers.values(), CONCURRENT_CONNECTS, start)
        except TimeoutError as error:
            raise Invalid(f"{self.count_offline()} clients failed to subscribe") from error

    def count_offline(self) -> int:
        return sum(not it.ready.is_set() for it in self.subscribers.values())

    def latency_s(self, batch: Batch) -> float:
        """Returns the time from when a batch was due until its answer and its last delivery."""
        return max(batch.answered_at, self._delivered_at.get(batch.number, 0)) - batch.due_at

    async def audit(self, batches: Sequence[Batch]) -> dict[str, int]:
        """Waits for the kept events, and counts faults. Concurrent batches have no order."""
        kept: dict[int, list[Batch]] = {user: [] for user in self.subscribers}
        for batch in batches:
            for user in kept.keys() & batch.kept:
                kept[user].append(batch)
        deadline = time.monotonic() + DELIVERY_TIMEOUT_S
        while True:
            faults = sum(_count_faults(it, kept[user]) for user, it in self.subscribers.items())
            if not faults or time.monotonic() > deadline:
                break
            await asyncio.sleep(AUDIT_INTERVAL_S)
        failed_recoveries = sum(it.failed_recoveries for it in self.subscribers.values())
        return {"faults": faults, "failed_recoveries": failed_recoveries}

    def _record(self, data: Any) -> None:
        self._delivered_at[data["seq"]] = time.monotonic()


def _count_faults(subscriber: Subscriber, kept: Sequence[Batch]) -> int:
    """Counts the missing and repeated events since the last `recovered: false`."""
    *_, current = (it for it in subscriber.subscriptions if it.room == subscriber.room)
    owed = {batch.number for batch in kept if batch.sent_at > current.acknowledged_at}
    received = set(current.received)
    return len(owed - received) + len(current.received) - len(received)
