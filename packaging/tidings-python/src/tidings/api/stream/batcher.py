"""Sends the events of an event loop's streams together, so that the number of requests does not grow with theirs."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from ..calls import BatchCall, Call, EmitCall
from ..error import ApiError
from .log import BATCH_INTERVAL_SECONDS, WRITE_TIMEOUT_SECONDS, StreamLog

MAX_BATCH_EMITS = 1000
MAX_BATCH_LENGTH = 256 * 1024
"""A longer event leaves alone, so that no other stream fails if the node refuses its request."""

Run = Callable[[Call[Any]], Awaitable[Any]]
Entry = tuple[StreamLog, "asyncio.Future[object]"]


class Batcher:
    def __init__(self, run: Run) -> None:
        self._run = run
        self._waiting: dict[asyncio.AbstractEventLoop, list[Entry]] = {}
        self._flushed_at = 0.0
        # An event loop holds its tasks weakly.
        self._requests: set[asyncio.Task[None]] = set()

    async def send(self, log: StreamLog) -> None:
        """Sends the chunks that the stream has when the next batch leaves."""
        loop = asyncio.get_running_loop()
        if loop not in self._waiting:
            self._waiting[loop] = []
            loop.call_later(self._flushed_at + BATCH_INTERVAL_SECONDS - time.monotonic(), self._flush, loop)
        future = loop.create_future()
        self._waiting[loop].append((log, future))
        if isinstance(result := await future, Exception):
            raise result

    def _flush(self, loop: asyncio.AbstractEventLoop) -> None:
        self._flushed_at = time.monotonic()
        batches: list[dict[asyncio.Future[object], EmitCall]] = []
        length = 0
        for log, future in self._waiting.pop(loop):
            call = log.take()
            length += len(call.request.body)
            if not batches or len(batches[-1]) == MAX_BATCH_EMITS or length > MAX_BATCH_LENGTH:
                batches.append({})
                length = len(call.request.body)
            batches[-1][future] = call
        for batch in batches:
            request = loop.create_task(self._send_batch(batch))
            self._requests.add(request)
            request.add_done_callback(self._requests.discard)

    async def _send_batch(self, batch: dict[asyncio.Future[object], EmitCall]) -> None:
        call = BatchCall(list(batch.values()))
        call.timeout = WRITE_TIMEOUT_SECONDS
        results: Sequence[object]
        try:
            results = (await self._run(call))["results"]
        except Exception as error:
            results = error.results if isinstance(error, ApiError) and error.results else [error] * len(batch)
        for future, result in zip(batch, results, strict=True):
            if not future.cancelled():
                future.set_result(result)
