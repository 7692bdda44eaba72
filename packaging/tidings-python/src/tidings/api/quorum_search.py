"""Decides where a call is repeated after a node has responded that it is isolated."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence

from .outcome import Failed, Outcome

MIN_ATTEMPTS = 4
"""Attempts that a call may always make. One address may be a balancer in front of all nodes."""

SILENCE_TTL_SECONDS = 30.0
"""Time for which a silent address is skipped. Otherwise every call at a last survivor would wait for its timeout."""


class QuorumSearch:
    def __init__(self, addresses: Sequence[str]) -> None:
        self._addresses = addresses
        self._silent_at: dict[str, float] = {}

    def plan(self, isolated: str, may_return: bool) -> Iterator[str]:
        """Yields the addresses to try, beginning with the one after `isolated`."""
        start, count = self._addresses.index(isolated), len(self._addresses)
        for step in range(1, max(count, MIN_ATTEMPTS) if may_return else count):
            address = self._addresses[(start + step) % count]
            if self._claim(address, time.monotonic()):
                yield address

    def record(self, address: str, outcome: Outcome) -> None:
        if isinstance(outcome, Failed) and outcome.failure and outcome.failure.is_timeout:
            self._silent_at[address] = time.monotonic()
        else:
            self._silent_at.pop(address, None)

    def _claim(self, address: str, now: float) -> bool:
        """Returns whether to try an address. Only one call tries a silent one again."""
        silent_at = self._silent_at.get(address)
        if silent_at is None:
            return True
        if now - silent_at < SILENCE_TTL_SECONDS:
            return False
        self._silent_at[address] = now
        return True
