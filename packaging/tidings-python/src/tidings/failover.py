"""Decides where and when a failed request is retried. The npm package has the same rules in `failover.ts`."""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

INITIAL_BACKOFF_SECONDS = 0.05
MAX_BACKOFF_SECONDS = 2.0

INITIAL_ATTEMPT_TIMEOUT_SECONDS = 5.0
"""Longer than the 3 s for which a node waits for its disk or its peers."""

MAX_UNAVAILABLE_SECONDS = 2.0
"""How long a node may respond with temporary errors before the next one is tried."""

FailureKind = Literal["connection_failed", "no_response", "draining", "unavailable"]


@dataclass(frozen=True)
class Failure:
    """A failed attempt that a retry may overcome."""

    kind: FailureKind
    is_timeout: bool = False
    retry_after: float = 0.0


def classify_code(code: str) -> FailureKind | None:
    """Returns the kind of failure for a node's error code, or `None` if the request itself is at fault."""
    if code == "draining":
        return "draining"
    return "unavailable" if code in ("unavailable", "internal", "rate_limited", "timeout") else None


class NodeList:
    """The nodes of one client. It stays with one, because only that one orders and deduplicates its live events."""

    def __init__(self, addresses: Sequence[str]) -> None:
        self.addresses = addresses
        self.current = addresses[0]

    def move_from(self, failed: str) -> None:
        """Selects the next node, unless another request has already moved away from `failed`."""
        if failed == self.current:
            self.current = self.addresses[(self.addresses.index(failed) + 1) % len(self.addresses)]


class Attempts:
    """The attempts to send one request."""

    def __init__(self, nodes: NodeList) -> None:
        self.address = nodes.current
        """Address for the next attempt."""
        self._nodes = nodes
        self._has_lost_response = False
        self._unavailable_since: float | None = None
        self._move_count = 0
        self._timeout_count = 0
        self._backoff = INITIAL_BACKOFF_SECONDS

    @property
    def timeout(self) -> float:
        """Timeout of the next attempt. It grows, so that a slow network or node can still succeed."""
        return INITIAL_ATTEMPT_TIMEOUT_SECONDS * (1 << min(self._timeout_count // len(self._nodes.addresses), 4))

    def fail(self, failure: Failure, now: float) -> float:
        """Records a failure, and returns the delay before the next attempt."""
        node_count = len(self._nodes.addresses)
        self._timeout_count += failure.is_timeout
        if failure.kind == "no_response":
            stays = not self._has_lost_response
            self._has_lost_response = True
        elif failure.kind == "unavailable":
            if self._unavailable_since is None:
                self._unavailable_since = now
            stays = now - self._unavailable_since < MAX_UNAVAILABLE_SECONDS
        else:
            stays = False
        if not stays:
            self._move()
            if self._move_count % node_count:
                return 0.0
        delay = self._backoff * random.uniform(0.5, 1)
        self._backoff = min(self._backoff * 2, MAX_BACKOFF_SECONDS)
        return max(delay, min(failure.retry_after, MAX_UNAVAILABLE_SECONDS) if node_count > 1 else failure.retry_after)

    def give_up(self) -> None:
        """Leaves a node that is still failing. Otherwise requests with a short deadline would never reach another."""
        if self._has_lost_response or self._unavailable_since is not None:
            self._move()

    def _move(self) -> None:
        self._nodes.move_from(self.address)
        self.address = self._nodes.current
        self._has_lost_response = False
        self._unavailable_since = None
        self._move_count += 1
