"""Counts the bytes between nodes for the same events at one node: paced, and then in one batch."""

import asyncio
import time
from collections.abc import Awaitable
from typing import Any

from ..load import Invalid
from ..servers.emulated import EmulatedCluster
from .audience import Audience
from .backend import Backend

EVENTS = 200
# Large, so that the packets and acknowledgements that a batch saves cannot hide resends.
EVENT_BYTES = 10_000
PACED_INTERVAL_S = 0.06
# Pacing slows down beyond this, so that it never builds a backlog of its own.
MAX_PACED_IN_FLIGHT = 4
SAMPLE_S = 1.5
TIMEOUT_S = 45


async def measure(cluster: EmulatedCluster) -> dict[str, Any]:
    audience = Audience(cluster, range(EVENTS))
    await audience.connect()
    backend = Backend(cluster.members[:1], EVENTS, EVENTS, EVENT_BYTES)
    await asyncio.sleep(SAMPLE_S)
    idle = await _sample_bytes_per_s(cluster)
    paced = await _count_bytes(cluster, idle, _emit_paced(backend))
    burst = await _count_bytes(cluster, idle, backend.emit_until_kept(range(EVENTS)))
    audit = await audience.audit(backend.batches)
    return {"paced": paced, "burst": burst, "ratio": burst["bytes"] / paced["bytes"], **audit}


async def _emit_paced(backend: Backend) -> int:
    permits = asyncio.Semaphore(MAX_PACED_IN_FLIGHT)

    async def emit(user: int) -> int:
        await asyncio.sleep(user * PACED_INTERVAL_S)
        async with permits:
            return await backend.emit_until_kept([user])

    return sum(await asyncio.gather(*map(emit, range(EVENTS))))


async def _count_bytes(
    cluster: EmulatedCluster, idle_bytes_per_s: float, emits: Awaitable[int]
) -> dict[str, float]:
    """Counts until the links are quiet again, and subtracts the idle traffic."""
    started_at, before = time.monotonic(), cluster.sent_bytes()
    try:
        async with asyncio.timeout(TIMEOUT_S):
            retried = await emits
            seconds = time.monotonic() - started_at
            while await _sample_bytes_per_s(cluster) > 2 * idle_bytes_per_s:
                pass
    except TimeoutError as error:
        megabytes = (cluster.sent_bytes() - before) / 1e6
        raise Invalid(f"still busy after {TIMEOUT_S} s and {megabytes:.1f} MB") from error
    idle = idle_bytes_per_s * (time.monotonic() - started_at)
    return {"bytes": cluster.sent_bytes() - before - idle, "seconds": seconds, "retried": retried}


async def _sample_bytes_per_s(cluster: EmulatedCluster) -> float:
    before = cluster.sent_bytes()
    await asyncio.sleep(SAMPLE_S)
    return (cluster.sent_bytes() - before) / SAMPLE_S
