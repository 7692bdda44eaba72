"""Kills one of three nodes under a light load. Its clients move to the other two."""

import asyncio
import time
from collections.abc import Callable
from typing import Any

from ..memory.tasks import POLL_INTERVAL_S
from ..servers.base import Server
from ..servers.emulated import EmulatedCluster
from .audience import Audience
from .backend import Backend

CLIENTS = 3000
EVENTS_PER_S, BATCH_EVENTS, EVENT_BYTES = 100, 10, 200
WARM_UP_S = 2
# Clients count as back once all have stayed connected for this long.
STABLE_S = 5
TIMEOUT_S = 45


async def measure(cluster: EmulatedCluster) -> dict[str, Any]:
    *survivors, victim = cluster.members
    audience = Audience(cluster, range(CLIENTS))
    await audience.connect()
    for user, subscriber in audience.subscribers.items():
        subscriber.address = survivors[user % len(survivors)].target
    backend = Backend(survivors, CLIENTS, BATCH_EVENTS, EVENT_BYTES)
    emitting = asyncio.create_task(backend.run_open_loop(EVENTS_PER_S, WARM_UP_S + TIMEOUT_S))
    await asyncio.sleep(WARM_UP_S)

    killed_at, offline_at = await kill_and_wait(victim, audience.count_offline)
    offline = audience.count_offline()
    emitting.cancel()
    await backend.flush()

    failed_at = max([killed_at, *(it.due_at for it in backend.batches if not it.is_kept)])
    return {
        "back_s": offline_at - killed_at,
        "offline": offline,
        "failing_s": failed_at - killed_at,
        **await audience.audit(backend.batches),
    }


async def kill_and_wait(victim: Server, count_offline: Callable[[], int]) -> tuple[float, float]:
    """Returns the time of the kill, and the last time at which a client was offline."""
    victim.running.kill()
    killed_at = offline_at = time.monotonic()
    while time.monotonic() < min(offline_at + STABLE_S, killed_at + TIMEOUT_S):
        await asyncio.sleep(POLL_INTERVAL_S)
        if count_offline():
            offline_at = time.monotonic()
    return killed_at, offline_at
