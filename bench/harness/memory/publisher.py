"""A backend that numbers each room's events and records which were accepted."""

import asyncio
import time
from collections import Counter, defaultdict
from collections.abc import Sequence

from .backend import CONCURRENT_BATCHES, Backend, random_text
from .net import CONNECTION_ERRORS
from .tasks import for_each

BATCH_EVENTS = 50
RETRY_DELAY_S = 1


class Publisher:
    """Has at most one emit per room in flight, so that sequence numbers define the order."""

    def __init__(self, backend: Backend):
        # For each room, when each accepted sequence number was sent.
        self.accepted: defaultdict[str, dict[int, float]] = defaultdict(dict)
        self.next_number: Counter[str] = Counter()
        self.rejected = 0
        self._backend = backend

    async def publish(self, events: Sequence[tuple[str, int]]) -> None:
        """Emits pairs of room and payload size. The rooms must be distinct."""
        starts = range(0, len(events), BATCH_EVENTS)
        batches = (events[start : start + BATCH_EVENTS] for start in starts)
        await for_each(batches, CONCURRENT_BATCHES, self._publish_batch)

    async def _publish_batch(self, events: Sequence[tuple[str, int]]) -> None:
        numbers = {room: self.next_number[room] for room, _ in events}
        self.next_number.update(numbers.keys())
        emits = [
            (room, f'{{"room":"{room}","seq":{numbers[room]},"text":"{random_text(size)}"}}')
            for room, size in events
        ]
        sent_at = time.monotonic()
        try:
            results = await self._backend.emit(emits)
        except CONNECTION_ERRORS:
            results = [False] * len(emits)
            await asyncio.sleep(RETRY_DELAY_S)
        for (room, number), is_accepted in zip(numbers.items(), results, strict=True):
            if is_accepted:
                self.accepted[room][number] = sent_at
            else:
                self.rejected += 1
