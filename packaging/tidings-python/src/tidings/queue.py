"""What waits for the node, in order."""

from __future__ import annotations

import asyncio
import math
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from itertools import islice

from .failover import Attempts, Failure, NodeList, classify_code
from .node import ANSWER, Answer, Node, RequestError
from .process import is_to_be_copied, is_without_threads
from .quorum_search import PROBE_TIMEOUT_SECONDS, QuorumSearch
from .reports import EventLabel, Reporter, log
from .shutdown import shutdown

MOST_EMITS = 500
"""Emits in one request."""

MOST_BYTES = 256 << 10
"""Their length; a longer emit goes alone."""

IDLE_TIMEOUT_SECONDS = 1.0
"""How long an empty queue keeps its thread and its connections."""

LENT = (0.1, 1.0)
"""Where threads do not run by themselves: seconds that a call gives to the thread, and how long none does after one that
was in vain."""

EXIT_REASON = "the process exited before a node confirmed the event"
NOT_KEPT_REASON = "the node accepted the event without a quorum (kept: false), so it may be lost"


@dataclass(frozen=True)
class _Waiting:
    nth: int
    label: EventLabel
    text: str
    since: float


class Queue:
    """Emits in their order, sent by a thread.

    Those that have come while the node was busy go together; all are repeated, with the same ids, until the
    node has them or they are too old. The listener is told before they stop waiting: a process that ends after
    a flush has heard all.
    """

    def __init__(self, nodes: Mapping[str, Node], reporter: Reporter, limit: int, patience: float) -> None:
        self.reporter = reporter
        self._nodes = nodes
        self._node_list = NodeList(list(nodes))
        self._probes = QuorumSearch(self._node_list.addresses)
        self._shutdown = shutdown.get()
        self._limit = limit
        self._patience = patience
        self._waiting: deque[_Waiting] = deque()
        # The number of the latest event, whether it was queued or not.
        self._count = 0
        self._last_dropped = 0
        # The latest event that a flush has waited for, and so has reported on.
        self._last_flushed = 0
        # The value of `_last_flushed` at the latest event. A flush ignores the drops up to this number.
        self._last_ignored = 0
        self._most = MOST_EMITS
        self._changed = threading.Condition()
        self._thread: threading.Thread | None = None
        self._lends_from = 0.0
        self._repeats_at = 0.0
        self._is_discarded = False
        # Set at exit until the sender stops. It may still be in a request, whose result is then ignored.
        self._is_abandoned = False

    def push(self, label: EventLabel, text: str) -> None:
        """Takes an emit. Does not wait for the node where threads run, unless the process is exiting."""
        reason = ""
        with self._changed:
            if self._is_abandoned:
                reason = EXIT_REASON
            elif len(self._waiting) >= self._limit:
                reason = f"{self._limit} events are already queued"
            elif not self._is_running() and threading.main_thread().is_alive():
                reason = "failed to start the sender thread"
            else:
                self._waiting.append(_Waiting(self._next_number(), label, text, time.monotonic()))
                self._changed.notify_all()
                if is_without_threads() or is_to_be_copied():
                    self._lend()
            is_last_chance = self._thread is None or self._shutdown.has_run
        if reason:
            self.reject(label, reason)
        elif is_last_chance:
            self._finish()

    def reject(self, label: EventLabel, reason: str) -> None:
        """Drops an event without queueing it."""
        with self._changed:
            self._last_dropped = self._next_number()
        self.reporter.report_dropped(label, reason)

    def discard(self) -> None:
        """Ends the thread as soon as the queue is empty."""
        self._is_discarded = True
        # The garbage collector calls this at any point, so it must not block.
        if self._changed.acquire(blocking=False):
            self._changed.notify_all()
            self._changed.release()

    def flush(self, timeout: float | None) -> bool:
        """Implements `Emitter.flush`."""
        last_ignored, up_to = self._begin_flush()
        return self._wait(up_to, timeout) and self._end_flush(last_ignored, up_to)

    async def flushed(self, timeout: float | None) -> bool:
        """Implements `Emitter.flushed`. Only the wait runs in a thread, so that a cancelled call hides no drop."""
        last_ignored, up_to = self._begin_flush()
        return await asyncio.to_thread(self._wait, up_to, timeout) and self._end_flush(last_ignored, up_to)

    def _next_number(self) -> int:
        self._last_ignored = self._last_flushed
        self._count += 1
        return self._count

    def _begin_flush(self) -> tuple[int, int]:
        with self._changed:
            return self._last_ignored, self._count

    def _end_flush(self, last_ignored: int, up_to: int) -> bool:
        with self._changed:
            self._last_flushed = max(self._last_flushed, up_to)
            return self._last_dropped <= last_ignored

    def _wait(self, up_to: int, timeout: float | None) -> bool:
        """Waits until the events up to this number have arrived or were dropped. Returns false on timeout."""
        with self._changed:
            if threading.current_thread() is self._thread:
                # A listener asks, for whom all else waits.
                return not self._waiting
            return self._changed.wait_for(lambda: not self._waiting or self._waiting[0].nth > up_to, timeout)

    def _finish(self) -> None:
        """Sends what the exit leaves time for, and reports the rest as dropped."""
        with self._changed:
            if threading.current_thread() is self._thread:
                return
            # Python 3.12 starts no thread during the exit, so the caller takes its place.
            sends_here = self._thread is None
            if sends_here:
                self._thread = threading.current_thread()
                self._shutdown.callbacks.add(self._finish)
        if sends_here and threading.current_thread() is not threading.main_thread():
            # Only the main thread has ended, so there is no deadline.
            return self._run(idle_timeout=0)
        if sends_here:
            self._send_all(time.monotonic() + self._shutdown.remaining_seconds())
            self._stop()
        if self._wait(self._count, max(self._shutdown.remaining_seconds(), 0)):
            return
        with self._changed:
            self._is_abandoned = self._thread is not None
            abandoned = list(self._waiting)
            if abandoned:
                self._last_dropped = max(self._last_dropped, abandoned[-1].nth)
            self._waiting.clear()
            self._changed.notify_all()
        for emit in abandoned:
            _report(self.reporter.report_dropped, emit.label, EXIT_REASON)

    def _lend(self) -> None:
        """Waits until the thread has nothing to do for now. It can be in vain only so often."""
        if time.monotonic() < self._lends_from:
            return
        if not self._changed.wait_for(lambda: not self._waiting or time.monotonic() < self._repeats_at, LENT[0]):
            self._lends_from = time.monotonic() + LENT[1]

    def _is_running(self) -> bool:
        """Starts the thread, unless it is there. That fails at the end of the process."""
        if self._thread is None:
            if sys.is_finalizing():
                # Before Python 3.12, `start` would never return.
                return False
            thread = threading.Thread(target=self._run, args=[IDLE_TIMEOUT_SECONDS], name="tidings", daemon=True)
            try:
                thread.start()
            except RuntimeError:
                return False
            self._thread = thread
            self._shutdown.callbacks.add(self._finish)
        return True

    def _run(self, idle_timeout: float) -> None:
        try:
            while self._wait_for_emits(idle_timeout):
                self._send_all()
        except BaseException:
            # For example, gevent has killed the thread. The next emit starts another.
            self._stop()
            raise

    def _wait_for_emits(self, idle_timeout: float) -> bool:
        """Returns false, and stops, if the queue stays empty."""
        # A thread that wakes while uWSGI forks would make the worker hang.
        timeout = None if is_to_be_copied() else idle_timeout
        with self._changed:
            self._changed.wait_for(lambda: self._waiting or self._is_discarded, timeout)
            if self._waiting:
                return True
            self._stop()
            return False

    def _stop(self) -> None:
        """Closes the connections, and gives up the role of the sender."""
        with self._changed:
            self._thread = None
            self._is_abandoned = False
            if not self._waiting:
                self._shutdown.callbacks.discard(self._finish)
            for node in self._nodes.values():
                node.close()

    def _send_all(self, deadline: float = math.inf) -> None:
        attempts = Attempts(self._node_list)
        while (remaining := deadline - time.monotonic()) > 0:
            self._forget()
            emits = self._next()
            if not emits:
                break
            try:
                failure = self._send(emits, attempts, min(ANSWER, remaining))
            except Exception as error:
                failure = error.failure if isinstance(error, RequestError) else Failure("no_response")
                _report(self.reporter.report_trouble, attempts.address, str(error))
            if failure is None:
                attempts = Attempts(self._node_list)
            elif wait := min(attempts.fail(failure, time.monotonic()), self._patience, remaining):
                with self._changed:
                    self._repeats_at = time.monotonic() + wait
                    self._changed.notify_all()
                time.sleep(wait)
        attempts.give_up()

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

    def _send(self, emits: list[_Waiting], attempts: Attempts, timeout: float) -> Failure | None:
        """Sends emits, and takes away those that are settled. Returns the failure if some are not."""
        address = attempts.address
        answer = self._nodes[address].post([emit.text for emit in emits], attempts.timeout, timeout)
        if answer.results is not None:
            failure = self._settle(emits, answer, address)
            if failure is None and answer.is_cut_off:
                self._leave_cut_off_node(address, min(timeout, PROBE_TIMEOUT_SECONDS))
            return failure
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
        _report(self.reporter.report_trouble, address, f"the node answered {answer.status}{said and f': {said}'}")
        kind = classify_code(answer.code) or ("no_response" if answer.status >= 500 else "unavailable")
        return Failure(kind, retry_after=answer.after)

    def _leave_cut_off_node(self, cut_off: str, timeout: float) -> None:
        """Selects the first other node that takes emits and is not cut off, if there is one."""
        for address in self._probes.plan_probes(cut_off):
            try:
                answer = self._nodes[address].post([], timeout, timeout)
            except RequestError as error:
                self._probes.record(address, error.failure.is_timeout)
                continue
            self._probes.record(address, is_silent=False)
            if answer.results is not None and not answer.is_cut_off:
                self._node_list.current = address
                return

    def _settle(self, emits: list[_Waiting], answer: Answer, address: str) -> Failure | None:
        self._most = min(self._most * 2, MOST_EMITS)
        left: list[_Waiting] = []
        trouble = ""
        failure = None
        for emit, result in zip(emits, answer.results or [], strict=False):
            error = result.get("error")
            if error and (kind := classify_code(error["code"])):
                failure = failure or Failure(kind)
                left.append(emit)
                trouble = trouble or error["message"]
            elif error:
                self._drop(emit, error["message"])
            elif result.get("kept") is False:
                self._drop(emit, NOT_KEPT_REASON)
        if left:
            _report(self.reporter.report_trouble, address, trouble)
        else:
            self.reporter.clear_trouble()
        self._take(len(emits), left)
        return failure

    def _take(self, count: int, left: list[_Waiting]) -> None:
        """Takes the first away, but for those that are left."""
        with self._changed:
            if self._is_abandoned:
                return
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
        with self._changed:
            self._last_dropped = max(self._last_dropped, emit.nth)
        if not self._is_abandoned:
            _report(self.reporter.report_dropped, emit.label, reason)


def _report(report: Callable[..., None], *args: object) -> None:
    """Reports from the sender, which must survive even a listener's `SystemExit` or `CancelledError`."""
    try:
        report(*args)
    except BaseException:
        log.exception("a listener raised an exception")
