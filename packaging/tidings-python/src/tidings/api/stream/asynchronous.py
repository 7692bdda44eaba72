"""The writer for asyncio. A task sends its chunks."""

from __future__ import annotations

import asyncio
import sys
from contextlib import suppress
from typing import Any

from ..error import ApiError
from .batcher import Batcher, Run
from .log import HEARTBEAT_INTERVAL_SECONDS, StreamLog
from .stop_watcher import StopWatcher


class AsyncStream:
    """`Stream` for asyncio. A stop or a failure cancels the block as `asyncio.timeout` does, and is then raised."""

    def __init__(self, log: StreamLog, run: Run, batcher: Batcher, stops: StopWatcher) -> None:
        self._log = log
        self._run = run
        self._batcher = batcher
        self._stops = stops
        self._has_news = asyncio.Event()
        self._has_space = asyncio.Event()
        self._task: asyncio.Task[Any] | None = None
        self._has_cancelled = False

    async def __aenter__(self) -> AsyncStream:
        log = self._log
        start = log.start()
        # An earlier stop is in the first page.
        self._unwatch = await self._stops.watch(log.room, log.namespace, self._stop)
        try:
            log.check_stored(await self._run(start))
            log.record_first_page(await self._run(log.poll()))
        except BaseException:
            self._unwatch()
            raise
        self._task = asyncio.current_task()
        self._sender = asyncio.create_task(self._send_chunks())
        return self

    async def write(self, chunk: object) -> None:
        """Adds text or another JSON value."""
        while self._log.is_full:
            self._has_space.clear()
            await self._has_space.wait()
        self._log.add(chunk)
        self._has_news.set()

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        log = self._log
        log.is_open = False
        self._has_news.set()
        self._unwatch()
        is_interrupted = self._withdraw_cancellation(kind)
        await self._sender
        if log.needs_end:
            try:
                await self._run(log.end(has_failed=kind is not None))
                # A stop may have come first.
                await self._read_outcome()
            except ApiError as error:
                log.error = log.error or error
        if log.error and (is_interrupted or not kind):
            raise log.error from None

    def _withdraw_cancellation(self, kind: type[BaseException] | None) -> bool:
        """Returns whether this stream, and nothing else, has cancelled the block."""
        if not (self._has_cancelled and self._task):
            return False
        has_other_cause = False
        if sys.version_info >= (3, 11):
            has_other_cause = self._task.uncancel() > 0
        return kind is asyncio.CancelledError and not has_other_cause

    async def _send_chunks(self) -> None:
        """Keeps one event in flight, and so the chunks in order through retries."""
        log = self._log
        try:
            while not log.is_over:
                if not log.has_news:
                    await self._wait_for_news()
                if not log.is_over:
                    await self._batcher.send(log)
                    self._has_space.set()
        except Exception as error:
            log.error = log.error or error
            self._interrupt()

    async def _wait_for_news(self) -> None:
        self._has_news.clear()
        heartbeat = asyncio.get_running_loop().call_later(HEARTBEAT_INTERVAL_SECONDS, self._has_news.set)
        await self._has_news.wait()
        heartbeat.cancel()

    async def _read_outcome(self) -> None:
        with suppress(ApiError):
            while self._log.record_page(await self._run(self._log.poll())):
                pass

    def _stop(self) -> None:
        self._log.record_stop()
        self._interrupt()

    def _interrupt(self) -> None:
        self._has_space.set()
        if self._log.is_open and self._task and not self._has_cancelled:
            self._has_cancelled = self._task.cancel()
