"""Gives queued events a last chance when the process exits."""

from __future__ import annotations

import atexit
import threading
import time
from collections.abc import Callable

from .process import PerProcess, at_end_of_worker

EXIT_TIMEOUT_SECONDS = 10.0
"""How long an exiting process waits for all its emitters together."""


class Shutdown:
    """The exit of one process."""

    def __init__(self) -> None:
        self.callbacks: set[Callable[[], None]] = set()
        """One for each queue that is sending. Idle queues have none, so that they can be collected."""
        self.has_run = False
        self._deadline: float | None = None

    def remaining_seconds(self) -> float:
        """Returns how long the caller may still wait. The first call starts the clock."""
        if threading.current_thread() is not threading.main_thread():
            # It may outlive the main thread by days, so each of its waits has a limit of its own.
            return EXIT_TIMEOUT_SECONDS
        if self._deadline is None:
            self._deadline = time.monotonic() + EXIT_TIMEOUT_SECONDS
        return self._deadline - time.monotonic()

    def run(self) -> None:
        self.has_run = True
        for callback in list(self.callbacks):
            callback()


def _run() -> None:
    shutdown.get().run()


def _create() -> Shutdown:
    at_end_of_worker(_run)
    return Shutdown()


shutdown: PerProcess[Shutdown] = PerProcess(_create)
atexit.register(_run)
