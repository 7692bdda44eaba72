"""Decides which other nodes to try after one has responded that it is cut off."""

from __future__ import annotations

import math
import time
from collections.abc import Iterator, Sequence

MIN_ATTEMPTS = 4
"""Attempts that a call may always make. One address may be a balancer in front of all nodes."""

SILENCE_TTL_SECONDS = 30.0
"""Time for which a silent address is skipped. Otherwise every call at a last survivor would wait for its timeout."""

MIN_PROBE_INTERVAL_SECONDS = 1.0
"""Limits the probes of a client that stays at a last survivor."""

PROBE_TIMEOUT_SECONDS = 1.0
"""How long a probe, which is an empty batch, may take. The next emit waits for it."""


class QuorumSearch:
    def __init__(self, addresses: Sequence[str]) -> None:
        self._addresses = addresses
        self._silent_at: dict[str, float] = {}
        self._probed_at = -math.inf

    def plan(self, isolated: str, may_return: bool) -> Iterator[str]:
        """Yields the addresses to try, beginning with the one after `isolated`."""
        start, count = self._addresses.index(isolated), len(self._addresses)
        for step in range(1, max(count, MIN_ATTEMPTS) if may_return else count):
            address = self._addresses[(start + step) % count]
            if self._claim(address, time.monotonic()):
                yield address

    def plan_probes(self, cut_off: str) -> Iterator[str]:
        """Returns the addresses to probe after an emit has succeeded at `cut_off`."""
        now = time.monotonic()
        if now - self._probed_at < MIN_PROBE_INTERVAL_SECONDS:
            return iter(())
        self._probed_at = now
        return self.plan(cut_off, may_return=False)

    def record(self, address: str, is_silent: bool) -> None:
        if is_silent:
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
