"""Offers three times the sustainable rate, and then half of it until service is normal."""

import gc
import math
import time
from collections import Counter
from collections.abc import Sequence
from statistics import median
from typing import Any

from ..load import Invalid
from ..servers.emulated import EmulatedCluster
from .audience import Audience
from .backend import Backend, Batch

ROOMS = 1000
# More subscribers would take the processor from the nodes.
ROOMS_PER_SUBSCRIBER = 5
BATCH_EVENTS = 50
EVENT_BYTES = 1000
# The steps of the search for the sustainable rate.
CALLERS = (3, 6, 12, 24, 48, 96)
STEP_S, WARM_UP_S = 4, 1
MAX_MEDIAN_LATENCY_S = 1
SUSTAINED_S = 20
FACTOR, OVERLOAD_S = 3, 30
NORMAL_FACTOR, BASELINE_S, AFTERWARDS_S = 0.5, 10, 10
BASELINE_ATTEMPTS = 3
# A batch is slow if it takes longer than this, and twice as long as any before the overload.
MIN_SLOW_S = 0.5


async def measure(cluster: EmulatedCluster) -> dict[str, Any]:
    audience = Audience(cluster, range(0, ROOMS, ROOMS_PER_SUBSCRIBER))
    await audience.connect()
    backend = Backend(cluster.members, ROOMS, BATCH_EVENTS, EVENT_BYTES)
    steps = await _measure_steps(backend, audience)
    if not steps:
        raise Invalid(f"the cluster does not sustain {CALLERS[0]} callers")
    sustainable = await _measure_sustained(backend, max(steps, key=steps.__getitem__))
    baseline = await _run_baseline(backend, NORMAL_FACTOR * sustainable)
    slow_s = max(MIN_SLOW_S, 2 * max(map(audience.latency_s, baseline)))

    # A collection stalls this process, and with it the load, for up to a second.
    gc.disable()
    started_at, cpu_before = time.monotonic(), time.process_time()
    during = await backend.run_open_loop(FACTOR * sustainable, OVERLOAD_S)
    ended_at, cpu_s = started_at + OVERLOAD_S, time.process_time() - cpu_before
    afterwards = await backend.run_open_loop(NORMAL_FACTOR * sustainable, AFTERWARDS_S)
    await backend.flush()
    gc.enable()
    audit = await audience.audit(backend.batches)

    sent = [it for it in during if it.sent_at < ended_at]
    offered = len(sent) * BATCH_EVENTS / OVERLOAD_S
    kept = _kept_per_s(during, started_at, ended_at)
    disturbed = [it for it in afterwards if not it.is_kept or audience.latency_s(it) > slow_s]
    return {
        "rate_by_callers": steps,
        "sustainable": sustainable,
        "offered": offered,
        "offered_ratio": offered / sustainable,
        "kept": kept,
        "kept_ratio": kept / sustainable,
        "unanswered": sum(it.answered_at == math.inf for it in sent),
        "slow_s": slow_s,
        "normal_s": max((it.due_at - ended_at for it in disturbed), default=0),
        "kept_by_second": [
            round(_kept_per_s(backend.batches, started_at + second, started_at + second + 1))
            for second in range(OVERLOAD_S + AFTERWARDS_S)
        ],
        "disturbed_by_second": Counter(int(it.due_at - ended_at) for it in disturbed),
        "load_cores": cpu_s / OVERLOAD_S,
        **audit,
    }


async def _measure_steps(backend: Backend, audience: Audience) -> dict[int, float]:
    """Returns the rate for each number of callers, until emits fail or queue up."""
    rates = {}
    for callers in CALLERS:
        started_at = time.monotonic()
        batches = await backend.run_closed_loop(callers, STEP_S)
        if not all(it.is_kept for it in batches):
            break
        rates[callers] = _kept_per_s(batches, started_at + WARM_UP_S, started_at + STEP_S)
        if median(map(audience.latency_s, batches)) > MAX_MEDIAN_LATENCY_S:
            break
    return rates


async def _measure_sustained(backend: Backend, callers: int) -> float:
    """Measures the best step again. The maximum of short runs would also select their luck."""
    started_at = time.monotonic()
    batches = await backend.run_closed_loop(callers, SUSTAINED_S)
    return _kept_per_s(batches, started_at + STEP_S, started_at + SUSTAINED_S)


async def _run_baseline(backend: Backend, events_per_s: float) -> list[Batch]:
    """Returns a period without failures. The search may have left a backlog."""
    for _ in range(BASELINE_ATTEMPTS):
        batches = await backend.run_open_loop(events_per_s, BASELINE_S)
        await backend.flush()
        if all(it.is_kept for it in batches):
            return batches
    raise Invalid(f"emits keep failing at {events_per_s:,.0f} events/s, before the overload")


def _kept_per_s(batches: Sequence[Batch], start: float, end: float) -> float:
    return sum(len(it.kept) for it in batches if start <= it.answered_at < end) / (end - start)
