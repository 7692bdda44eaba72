"""What waits for the node, in order."""

from __future__ import annotations

import random
import threading
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from itertools import islice

from .node import Answer, Node
from .process import is_to_be_copied, is_without_threads

MOST_EMITS = 500
"""Emits in one request."""

MOST_BYTES = 256 << 10
"""Their length; a longer emit goes alone."""

AGAIN = (0.05, 2.0)
"""Seconds before the first and the latest repeat."""

LENT = (0.1, 1.0)
"""Where threads do not run by themselves: seconds that a call gives to the thread, and how long none does after one that
was in vain."""

PASSING = {"unavailable", "draining", "internal", "rate_limited", "timeout"}
"""Errors that may be gone the next time: the node, not the emit, is at fault."""


@dataclass(frozen=True)
class Dropped:
    """An event that was given up."""

    event: str
    reason: str


@dataclass(frozen=True)
class Listener:
    """What the queue tells of."""

    dropped: Callable[[Dropped], None]
    trouble: Callable[[str], None]
    """The node cannot be reached or does not take anything, and why."""
    well: Callable[[], None]
    """It takes emits again."""


@dataclass(frozen=True)
class _Waiting:
    nth: int
    event: str
    text: str
    since: float


class Queue:
    """Emits in their order, sent by a thread.

    Those that have come while the node was busy go together; all are repeated, with the same ids, until the
    node has them or they are too old. The listener is told before they stop waiting: a process that ends after
    a flush has heard all.
    """

    def __init__(self, node: Node, listener: Listener, limit: int, patience: float) -> None:
        self._node = node
        self._listener = listener
        self._limit = limit
        self._patience = patience
        self._waiting: deque[_Waiting] = deque()
        self._count = 0
        self._most = MOST_EMITS
        self._changed = threading.Condition()
        self._thread: threading.Thread | None = None
        self._lends_from = 0.0
        self._repeats_at = 0.0

    def push(self, event: str, text: str) -> None:
        """Takes an emit. Does not wait for the node where threads run."""
        reason = ""
        with self._changed:
            if len(self._waiting) >= self._limit:
                reason = f"{self._limit} events are already queued"
            elif not self._is_running():
                reason = "failed to start the sender thread"
            else:
                self._count += 1
                self._waiting.append(_Waiting(self._count, event, text, time.monotonic()))
                self._changed.notify_all()
                if is_without_threads() or is_to_be_copied():
                    self._lend()
        if reason:
            self._listener.dropped(Dropped(event, reason))

    def flush(self, timeout: float | None) -> bool:
        """Waits until all that waits now has arrived or was given up; false if the time is over first."""
        with self._changed:
            if threading.current_thread() is self._thread:
                # A listener asks, for whom all else waits.
                return not self._waiting
            up_to = self._count
            return self._changed.wait_for(lambda: not self._waiting or self._waiting[0].nth > up_to, timeout)

    def _lend(self) -> None:
        """Waits until the thread has nothing to do for now. It can be in vain only so often."""
        if time.monotonic() < self._lends_from:
            return
        if not self._changed.wait_for(lambda: not self._waiting or time.monotonic() < self._repeats_at, LENT[0]):
            self._lends_from = time.monotonic() + LENT[1]

    def _is_running(self) -> bool:
        """Starts the thread, unless it is there. That fails at the end of the process."""
        if self._thread is None:
            thread = threading.Thread(target=self._run, name="tidings", daemon=True)
            try:
                thread.start()
            except RuntimeError:
                return False
            self._thread = thread
        return True

    def _run(self) -> None:
        pause = AGAIN[0]
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._waiting)
            self._forget()
            emits = self._next()
            wait = self._send(emits) if emits else None
            if wait is None:
                pause = AGAIN[0]
            else:
                wait = max(wait, pause * random.uniform(0.5, 1))
                with self._changed:
                    self._repeats_at = time.monotonic() + wait
                    self._changed.notify_all()
                time.sleep(wait)
                pause = min(pause * 2, AGAIN[1])

    def _next(self) -> list[_Waiting]:
        """The first emits that fit into a request."""
        with self._changed:
            first = list(islice(self._waiting, self._most))
        size = 0
        for nth, emit in enumerate(first):
            size += len(emit.text)
            if nth > 0 and size > MOST_BYTES:
                return first[:nth]
        return first

    def _send(self, emits: list[_Waiting]) -> float | None:
        """Sends emits, and takes away those that are settled. Returns how long to wait if some are not."""
        try:
            answer = self._node.post([emit.text for emit in emits])
        except OSError as error:
            self._listener.trouble(str(error))
            return 0.0
        if answer.results is not None:
            return self._settle(emits, answer)
        # What is no answer of the node's is from a proxy, or from another server at a wrong address.
        if answer.status == 413 or (answer.status == 400 and answer.message):
            if len(emits) > 1:
                # Whichever it is comes alone at last.
                self._most = len(emits) // 2
            else:
                self._drop(emits[0], answer.message or f"the node answered {answer.status}")
                self._take(1, [])
            return None
        said = "; ".join(it for it in (answer.message, answer.hint) if it)
        self._listener.trouble(f"the node answered {answer.status}{said and f': {said}'}")
        return answer.after

    def _settle(self, emits: list[_Waiting], answer: Answer) -> float | None:
        self._most = min(self._most * 2, MOST_EMITS)
        left: list[_Waiting] = []
        trouble = ""
        for emit, result in zip(emits, answer.results or [], strict=False):
            error = result.get("error")
            if error and error["code"] in PASSING:
                left.append(emit)
                trouble = trouble or error["message"]
            elif error:
                self._drop(emit, error["message"])
        if left:
            self._listener.trouble(trouble)
        else:
            self._listener.well()
        self._take(len(emits), left)
        return answer.after if left else None

    def _take(self, count: int, left: list[_Waiting]) -> None:
        """Takes the first away, but for those that are left."""
        with self._changed:
            for _ in range(count):
                self._waiting.popleft()
            self._waiting.extendleft(reversed(left))
            self._changed.notify_all()

    def _forget(self) -> None:
        """Gives up what has waited for too long."""
        old = time.monotonic() - self._patience
        with self._changed:
            gone = [emit for emit in self._waiting if emit.since < old]
        for emit in gone:
            self._drop(emit, f"the node did not accept the event within {self._patience:g} s")
        self._take(len(gone), [])

    def _drop(self, emit: _Waiting, reason: str) -> None:
        self._listener.dropped(Dropped(emit.event, reason))
