"""Schedules the attempts of a call within its deadline, for both `Api` and `AsyncApi`."""

from __future__ import annotations

import time
from typing import Generic

from ..failover import Attempts, NodeList, plan_quorum_search
from .calls import Call, ClusterCall, Response
from .error import ApiError
from .outcome import Attempt, Failed, Outcome

MIN_ATTEMPT_SECONDS = 0.05
"""A retry with less time than this would only make the outcome unknown."""


class Retries(Generic[Response]):
    def __init__(self, call: Call[Response], nodes: NodeList, timeout: float) -> None:
        self._call = call
        self._nodes = nodes
        self._attempts = Attempts(nodes)
        self._deadline = time.monotonic() + timeout
        # Once a node has responded that it is isolated: the addresses that remain, beginning with the current one.
        self._search: list[str] = []

    def next_attempt(self) -> Attempt:
        remaining = max(self._deadline - time.monotonic(), MIN_ATTEMPT_SECONDS)
        connect_timeout = min(remaining, self._attempts.timeout)
        timeout = connect_timeout if self._call.ack_timeout is None else remaining + self._call.ack_timeout
        address = self._search[0] if self._search else self._attempts.address
        return Attempt(address, self._call.request, connect_timeout, timeout)

    def record(self, outcome: Outcome) -> float | None:
        """Returns the delay before the next attempt, or `None` if the call is over."""
        call = self._call
        if self._search and isinstance(call, ClusterCall):
            return self._record_search(call, outcome)
        # A failover must not leave the client at a wrong address for good.
        if isinstance(outcome, Failed) and outcome.error.code in ("invalid_response", "unauthorized"):
            self._nodes.move_from(self._attempts.address)
        failure = call.record(outcome)
        if isinstance(call, ClusterCall) and call.is_isolated:
            self._search = plan_quorum_search(self._nodes, self._attempts.address)
            return self._continue_search(call)
        if failure is None:
            return None
        now = time.monotonic()
        delay = self._attempts.fail(failure, now)
        may_retry = self._call.ack_timeout is None or failure.kind == "connection_failed"
        if may_retry and now + delay + MIN_ATTEMPT_SECONDS <= self._deadline:
            return delay
        self._attempts.give_up()
        return None

    def _record_search(self, call: ClusterCall[Response], outcome: Outcome) -> float | None:
        """Stays with the first address whose node is not isolated."""
        address = self._search.pop(0)
        call.record(outcome)
        if not call.is_isolated:
            self._nodes.select(address)
            return None
        return self._continue_search(call) if self._search else None

    def _continue_search(self, call: ClusterCall[Response]) -> float | None:
        now = time.monotonic()
        if call.is_repeatable and now + MIN_ATTEMPT_SECONDS <= self._deadline:
            return 0.0
        self._nodes.leave_isolated(self._attempts.address, now)
        return None

    def is_expired(self) -> bool:
        """Returns whether the deadline has passed, as it can while the process is suspended."""
        return time.monotonic() >= self._deadline

    def result(self) -> Response:
        result = self._call.finish()
        if isinstance(result, ApiError):
            raise result
        return result
