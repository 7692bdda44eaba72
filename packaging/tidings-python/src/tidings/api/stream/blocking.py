"""The blocking writer. One thread sends its chunks, and another looks for a stop."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Any

from ..calls import Call
from ..error import ApiError
from .log import BATCH_INTERVAL_SECONDS, HEARTBEAT_INTERVAL_SECONDS, POLL_INTERVAL_SECONDS, StreamLog


class Stream:
    """A context manager. The stream finishes at the end of the block, and fails if an exception leaves it."""

    def __init__(self, log: StreamLog, run: Callable[[Call[Any]], Any]) -> None:
        self._log = log
        self._run = run
        self._changed = threading.Condition()
        self._sender = threading.Thread(target=self._send_chunks, name="tidings-stream", daemon=True)
        self.ended = threading.Event()
        """Set once no more chunks are wanted, for code that waits between its writes."""

    def __enter__(self) -> Stream:
        self._log.check_stored(self._run(self._log.start()))
        self._log.record_first_page(self._run(self._log.poll()))
        self._sender.start()
        threading.Thread(target=self._watch, name="tidings-stream-watcher", daemon=True).start()
        return self

    def write(self, chunk: object) -> None:
        """Adds text or another JSON value. Raises `StreamStopped` after a stop, and `ApiError` after a failure."""
        with self._changed:
            self._changed.wait_for(lambda: not self._log.is_full)
            self._log.add(chunk)
            self._changed.notify_all()

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        log = self._log
        with self._changed:
            log.is_open = False
            self._changed.notify_all()
        self._sender.join()
        if log.needs_end:
            try:
                self._run(log.end(has_failed=kind is not None))
                # A stop may have come first.
                self._poll()
            except ApiError as error:
                log.error = log.error or error
        if log.error and not kind:
            raise log.error

    def _send_chunks(self) -> None:
        """Keeps one event in flight, and so the chunks in order through retries."""
        try:
            while call := self._wait_for_event():
                sent_at = time.monotonic()
                self._run(call)
                time.sleep(max(sent_at + BATCH_INTERVAL_SECONDS - time.monotonic(), 0))
        except Exception as error:
            self._log.error = self._log.error or error
        self._end()

    def _wait_for_event(self) -> Call[Any] | None:
        with self._changed:
            self._changed.wait_for(lambda: self._log.has_news, HEARTBEAT_INTERVAL_SECONDS)
            self._changed.notify_all()
            return None if self._log.is_over else self._log.take()

    def _watch(self) -> None:
        while not self.ended.wait(POLL_INTERVAL_SECONDS):
            self._poll()
            if self._log.error:
                self._end()

    def _poll(self) -> None:
        try:
            while self._log.record_page(self._run(self._log.poll())):
                pass
        except ApiError as error:
            self._log.record_poll_error(error)

    def _end(self) -> None:
        self.ended.set()
        with self._changed:
            self._changed.notify_all()
