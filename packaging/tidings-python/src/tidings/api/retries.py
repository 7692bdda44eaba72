"""Schedules the attempts of a call within its deadline, for both `Api` and `AsyncApi`."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Generic

from ..failover import Attempts, NodeList
from ..quorum_search import PROBE_TIMEOUT_SECONDS, QuorumSearch
from .calls import BatchCall, Call, ClusterCall, EmitCall, Response
from .error import ApiError
from .outcome import Attempt, CutOff, Failed, Outcome, Request

MIN_ATTEMPT_SECONDS = 0.05
"""A retry with less time than this would only make the outcome unknown."""

PROBE = Request("POST", "/emit/batch", "[]", expects="results")

UNSENT_MESSAGE = "the call was not sent, because the earlier ones have not succeeded in time"


class SharedState:
    """What the calls of one client have learned about its nodes."""

    def __init__(self, addresses: list[str]) -> None:
        self.nodes = NodeList(addresses)
        self.search = QuorumSearch(self.nodes.addresses)
        self.probes = QuorumSearch(self.nodes.addresses)
        """Separate, because a node that is too slow for a probe may still confirm a call."""
        self.answered_at: dict[str, float] = {}
        """When a call of each queue last got its final response."""


def queue_of(call: Call[Response]) -> str:
    """Names the queue of a call. Neither an import nor a wait for acknowledgements may delay a logout."""
    if call.queue:
        return call.queue
    if call.ack_timeout is not None:
        return "acks"
    return "emits" if isinstance(call, (EmitCall, BatchCall)) else "others"


class Retries(Generic[Response]):
    def __init__(self, call: Call[Response], shared: SharedState, timeout: float, called_at: float) -> None:
        """Begins the call's turn. Raises `ApiError` if it has waited for too long."""
        self._call = call
        self._shared = shared
        self._nodes, self._search, self._probes = shared.nodes, shared.search, shared.probes
        self._attempts = Attempts(shared.nodes)
        # The wait for a turn counts only while no call is answered, so that an outage fails all calls in time.
        self._deadline = max(called_at, shared.answered_at.get(queue_of(call), called_at)) + (call.timeout or timeout)
        # Set once an emit has succeeded at a node that is cut off.
        self._is_probing = False
        # Once a node has responded that it is isolated: the address that is being tried, and those that remain.
        self._candidate: str | None = None
        self._candidates: Iterator[str] = iter(())
        if time.monotonic() > max(called_at + MIN_ATTEMPT_SECONDS, self._deadline - MIN_ATTEMPT_SECONDS):
            call.record(Failed(ApiError("connection_failed", UNSENT_MESSAGE)))
            self.result()

    def next_attempt(self) -> Attempt:
        remaining = max(self._deadline - time.monotonic(), MIN_ATTEMPT_SECONDS)
        if self._candidate and self._is_probing:
            probe_timeout = min(remaining, PROBE_TIMEOUT_SECONDS)
            return Attempt(self._candidate, PROBE, probe_timeout, probe_timeout)
        connect_timeout = min(remaining, self._attempts.timeout)
        timeout = connect_timeout if self._call.ack_timeout is None else remaining + self._call.ack_timeout
        address = self._candidate or self._attempts.address
        return Attempt(address, self._call.request, connect_timeout, timeout)

    def record(self, response: Outcome | CutOff) -> float | None:
        """Returns the delay before the next attempt, or `None` if the call is over."""
        if self._candidate and self._is_probing:
            return self._record_probe(self._candidate, response)
        call = self._call
        outcome = response.body if isinstance(response, CutOff) else response
        if self._candidate and isinstance(call, ClusterCall):
            return self._record_search(call, self._candidate, outcome)
        # A failover must not leave the client at a wrong address for good.
        if isinstance(outcome, Failed) and outcome.error.code in ("invalid_response", "unauthorized"):
            self._nodes.move_from(self._attempts.address)
        failure = call.record(outcome)
        if failure is None:
            self._shared.answered_at[queue_of(call)] = time.monotonic()
        if isinstance(call, ClusterCall) and call.is_isolated:
            self._candidates = self._search.plan(self._attempts.address, call.is_idempotent)
            return self._continue_search()
        if failure is None:
            if isinstance(response, CutOff) and isinstance(call, (EmitCall, BatchCall)):
                self._is_probing = True
                self._candidates = self._probes.plan_probes(self._attempts.address)
                return self._continue_search()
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
        self._search.record(address, _is_timeout(outcome))
        call.record(outcome)
        if call.is_isolated:
            return self._continue_search()
        self._nodes.current = address
        return None

    def _record_probe(self, address: str, response: Outcome | CutOff) -> float | None:
        """Stays with the first address whose node takes emits and is not cut off."""
        self._probes.record(address, _is_timeout(response))
        if isinstance(response, (Failed, CutOff)):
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


def _is_timeout(response: Outcome | CutOff) -> bool:
    return isinstance(response, Failed) and response.failure is not None and response.failure.is_timeout
