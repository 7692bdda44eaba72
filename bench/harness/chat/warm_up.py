"""Waits until a running chat has reached its steady state."""

import asyncio
import math
import time
from collections.abc import Sequence
from typing import NamedTuple

from ..load import Invalid
from ..usage import measure_usage
from .traffic import Traffic

INTERVAL_S = 20
# Tidings' history grows until its first events expire, after 165 s.
MIN_INTERVALS = 9
MAX_INTERVALS = 24
# The most by which two successive intervals of the steady state differ.
CPU_TOLERANCE = 0.05
OFFSET_TOLERANCE = 0.02


class Interval(NamedTuple):
    """The servers' mean CPU use, and the clients' mean offset length at the end."""

    cores: float
    offset_length: float


async def wait_until_steady(traffic: Traffic, pids: Sequence[int]) -> float:
    """Returns the seconds that it took."""
    started_at = time.monotonic()
    intervals: list[Interval] = []
    while not is_steady(intervals):
        if len(intervals) == MAX_INTERVALS:
            raise Invalid(f"the chat did not reach a steady state: {intervals[-3:]}")
        with measure_usage(pids, count_syscalls=False) as usage:
            await asyncio.sleep(INTERVAL_S)
        intervals.append(Interval(usage.cores(pids), traffic.mean_offset_length()))
    return time.monotonic() - started_at


def is_steady(intervals: Sequence[Interval]) -> bool:
    if len(intervals) < MIN_INTERVALS:
        return False
    before, last = intervals[-2:]
    return math.isclose(before.cores, last.cores, rel_tol=CPU_TOLERANCE) and math.isclose(
        before.offset_length, last.offset_length, rel_tol=OFFSET_TOLERANCE
    )
