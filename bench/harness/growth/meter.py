"""Measures the costs of operations, summed over the nodes of a cluster."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from statistics import median
from typing import Any

from .. import machine
from ..load import Invalid
from ..memory.tasks import wait_until
from ..network.audience import DELIVERY_TIMEOUT_S
from ..servers.emulated import EmulatedCluster
from ..usage import read_cpu_seconds
from .driver import Driver

RTT_MS = 40
DISTANT_REPEATS = 3
IDLE_S = 0.5
IDLE_SAMPLES = 3


@dataclass(frozen=True)
class Operation:
    """An action that is repeated on loopback, and then `DISTANT_REPEATS` times at `RTT_MS`."""

    title: str
    # Takes the number of the repetition.
    run: Callable[[int], Awaitable[object]]
    repeats: int
    # Whether the job itself grows with the size, as the recipients of an emit do.
    grows: bool = False
    # The events that clients must get from each repetition, unless that number can vary.
    deliveries: int | None = 0
    # The time for work that follows the response, such as writes to disk.
    settle_s: float = 0.5


# Prepares a cluster for a size, and yields each operation once the previous one is measured.
Operations = Callable[[Driver, int], AsyncIterator[Operation]]


async def measure(cluster: EmulatedCluster, operations: Operations, size: int) -> dict[str, Any]:
    driver = Driver(cluster)
    idle_per_s, costs = None, {}
    async for operation in operations(driver, size):
        idle_per_s = idle_per_s or await _measure_idle(cluster)
        try:
            costs[operation.title] = await _measure_one(cluster, driver, operation, idle_per_s)
        except Invalid as error:
            raise Invalid(f"{operation.title}: {error}") from error
    return {"operations": costs}


async def _measure_one(
    cluster: EmulatedCluster, driver: Driver, operation: Operation, idle_per_s: dict[str, float]
) -> dict[str, float]:
    """Returns the total costs of the repetitions on loopback, and the round trips of one."""
    repeats = operation.repeats
    counted = _read_counted_bytes(cluster)
    resident = sum(node.reset_peak() for node in cluster.members)
    before = _read_counters(cluster)
    near_s = await _repeat(driver, operation, range(repeats))
    await asyncio.sleep(operation.settle_s)
    used = _read_increase(cluster, before)
    costs = {name: used[name] - rate * used["seconds"] for name, rate in idle_per_s.items()}
    costs["peak_bytes"] = sum(node.peak_bytes() for node in cluster.members) - resident
    costs["counted_bytes"] = _read_counted_bytes(cluster) - counted

    cluster.set_rtt(RTT_MS)
    far_s = await _repeat(driver, operation, range(repeats, repeats + DISTANT_REPEATS))
    cluster.set_rtt(0)
    # Keeps this operation's remaining work out of the next one's costs.
    await asyncio.sleep(IDLE_S)
    costs["round_trips"] = (far_s - near_s) * 1000 / RTT_MS
    return costs | {"seconds": near_s, "repeats": repeats, "grows": operation.grows}


async def _repeat(driver: Driver, operation: Operation, numbers: range) -> float:
    """Returns the median time until the response, once all events have arrived."""
    driver.deliveries, seconds = 0, []
    for number in numbers:
        started_at = time.monotonic()
        await operation.run(number)
        seconds.append(time.monotonic() - started_at)
    if operation.deliveries is not None:
        expected = operation.deliveries * len(numbers)
        with suppress(TimeoutError):
            async with asyncio.timeout(DELIVERY_TIMEOUT_S):
                await wait_until(lambda: driver.deliveries >= expected)
        if driver.deliveries != expected:
            raise Invalid(f"clients got {driver.deliveries:,} events instead of {expected:,}")
    return median(seconds)


async def _measure_idle(cluster: EmulatedCluster) -> dict[str, float]:
    """Returns each counter's lowest rate, since the preparation's work may still be ending."""
    samples = []
    for _ in range(IDLE_SAMPLES):
        before = _read_counters(cluster)
        await asyncio.sleep(IDLE_S)
        samples.append(_read_increase(cluster, before))
    return {name: min(it[name] / it["seconds"] for it in samples) for name in samples[0]}


def _read_counters(cluster: EmulatedCluster) -> dict[str, float]:
    return {
        "seconds": time.monotonic(),
        "cpu_s": sum(map(read_cpu_seconds, cluster.pids)),
        "disk_bytes": sum(map(machine.written_bytes, cluster.pids)),
        "link_bytes": cluster.sent_bytes(),
    }


def _read_increase(cluster: EmulatedCluster, before: dict[str, float]) -> dict[str, float]:
    return {name: value - before[name] for name, value in _read_counters(cluster).items()}


def _read_counted_bytes(cluster: EmulatedCluster) -> float:
    return sum(node.metric("tidings_memory_bytes") or 0 for node in cluster.members)
