"""Emits through the HTTP API."""

import asyncio
import base64
import json
import random
from collections.abc import Callable, Sequence
from functools import cache
from itertools import cycle

from ..load import Invalid
from ..servers.memory import Deployment
from ..servers.tidings import HEADERS
from .client import EVENT_NAME
from .net import fetch
from .tasks import for_each

BATCH_EVENTS = 250
CONCURRENT_BATCHES = 6
SMALL_EVENT_BYTES = 200


class Backend:
    """Sends each batch to the next node."""

    def __init__(self, deployment: Deployment):
        self._nodes = cycle(deployment.members)

    async def emit(self, events: Sequence[tuple[str, str]]) -> list[bool]:
        """Emits pairs of room and JSON data, and returns which of them were accepted.

        If the whole batch is rejected, it first waits for `Retry-After`.
        """
        emits = (
            f'{{"room":"{room}","event":"{EVENT_NAME}","data":{data}}}' for room, data in events
        )
        body = f"[{','.join(emits)}]".encode()
        address = next(self._nodes).private
        response = await fetch(address, "POST", "/api/v1/emit/batch", HEADERS, body)
        if response.status == 503:
            await asyncio.sleep(int(response.headers.get("retry-after", 1)))
            return [False] * len(events)
        if response.status != 202:
            raise Invalid(f"failed to emit: {response.status} {response.body.decode()}")
        return ["error" not in result for result in json.loads(response.body)["results"]]

    async def fill(self, count: int, room_of: Callable[[int], str]) -> None:
        """Emits `count` small events, all of which must be accepted."""
        data = '{"text":"' + random_text(SMALL_EVENT_BYTES - len('{"text":""}')) + '"}'

        async def emit_batch(first: int) -> None:
            numbers = range(first, min(first + BATCH_EVENTS, count))
            if not all(await self.emit([(room_of(number), data) for number in numbers])):
                raise Invalid(f"an emit was rejected after about {first:,} of {count:,}")

        await for_each(range(0, count, BATCH_EVENTS), CONCURRENT_BATCHES, emit_batch)


@cache
def random_text(length: int) -> str:
    """Returns text that needs no JSON escapes and compresses by only a quarter."""
    return base64.b64encode(random.Random(0).randbytes(length)).decode()[:length]
