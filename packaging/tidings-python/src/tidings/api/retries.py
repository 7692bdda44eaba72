"""Schedules the attempts of a call within its deadline, for both `Api` and `AsyncApi`."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Generic

from ..failover import Attempts, NodeList
from .calls import Call, ClusterCall, Response
from .error import ApiError
from .outcome import Attempt, Failed, Outcome
from .quorum_search import QuorumSearch

MIN_ATTEMPT_SECONDS = 0.05
"""A retry with less time than this would only make the outcome unknown."""


class Retries(Generic[Response]):
    def __init__(self, call: Call[Response], nodes: NodeList, search: QuorumSearch, timeout: float) -> None:
        self._call = call
        self._nodes = nodes
        self._attempts = Attempts(nodes)
        self._deadline = time.monotonic() + timeout
        self._search = search
        # Once a node has responded that it is isolated: the address that is being tried, and those that remain.
        self._candidate: str | None = None
        self._candidates: Iterator[str] = iter(())

    def next_attempt(self) -> Attempt:
        remaining = max(self._deadline - time.monotonic(), MIN_ATTEMPT_SECONDS)
        connect_timeout = min(remaining, self._attempts.timeout)
        timeout = connect_timeout if self._call.ack_timeout is None else remaining + self._call.ack_timeout
        address = self._candidate or self._attempts.address
        return Attempt(address, self._call.request, connect_timeout, timeout)

    def record(self, outcome: Outcome) -> float | None:
        """Returns the delay before the next attempt, or `None` if the call is over."""
        call = self._call
        if self._candidate and isinstance(call, ClusterCall):
            return self._record_search(call, self._candidate, outcome)
        # A failover must not leave the client at a wrong address for good.
        if isinstance(outcome, Failed) and outcome.error.code in ("invalid_response", "unauthorized"):
            self._nodes.move_from(self._attempts.address)
        failure = call.record(outcome)
        if isinstance(call, ClusterCall) and call.is_isolated:
            self._candidates = self._search.plan(self._attempts.address, call.is_idempotent)
            return self._continue_search()
        if failure is None:
            return None
        now = time.monotonic()
        delay = self._attempts.fail(failure, now)
        may_retry = self._call.ack_timeout is None or failure.kind == "connection_failed"
        if may_retry and now + delay + MIN_ATTEMPT_SECONDS <= self._deadline:
            return delay
        self._attempts.give_up()
        return None

    def _record_search(self, call: ClusterCall[Response], address: str, outcome: Outcome) -> float | None:
        """Stays with the first address whose node is not isolated."""
        self._search.record(address, outcome)
        call.record(outcome)
        if call.is_isolated:
            return self._continue_search()
        self._nodes.current = address
        return None

    def _continue_search(self) -> float | None:
        has_time = time.monotonic() + MIN_ATTEMPT_SECONDS <= self._deadline
        self._candidate = next(self._candidates, None) if has_time else None
        return 0.0 if self._candidate else None

    def is_expired(self) -> bool:
        """Returns whether the deadline has passed, as it can while the process is suspended."""
        return time.monotonic() >= self._deadline

    def result(self) -> Response:
        result = self._call.finish()
        if isinstance(result, ApiError):
            raise result
        return result
