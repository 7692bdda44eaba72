"""Kills one of three nodes during the chat, and probes the liveness of the other two."""

import asyncio
from contextlib import suppress
from typing import Any

from ..memory.net import CONNECTION_ERRORS, fetch
from ..network.crash import kill_and_wait
from ..servers.memory import Deployment, MemoryNode
from .traffic import Traffic
from .workload import Shape

WARM_UP_S = 5
PROBE_INTERVAL_S = 0.5
# As in the Helm chart.
PROBE_TIMEOUT_S = 5


async def measure(cluster: Deployment, shape: Shape) -> dict[str, Any]:
    *survivors, victim = cluster.members
    traffic = Traffic(shape, cluster.members, survivors)
    is_done = asyncio.Event()
    async with traffic.running():
        probes = [asyncio.create_task(_count_failed_probes(it, is_done)) for it in survivors]
        await asyncio.sleep(WARM_UP_S)
        # Otherwise, some clients would always be offline.
        traffic.stop_dropping()
        traffic.addresses.remove(victim.target)
        killed_at, back_at = await kill_and_wait(victim, traffic.count_offline)
        is_done.set()
        failed_probes = sum(await asyncio.gather(*probes))
    audit = await traffic.audit()
    failed_at = max([killed_at, *(it.due_at for it in traffic.emits if not it.is_accepted)])
    return {
        "back_s": back_at - killed_at,
        "failed_probes": failed_probes,
        "failing_s": failed_at - killed_at,
        **audit,
    }


async def _count_failed_probes(node: MemoryNode, is_done: asyncio.Event) -> int:
    failures = 0
    while not is_done.is_set():
        failures += not await _is_alive(node)
        await asyncio.sleep(PROBE_INTERVAL_S)
    return failures


async def _is_alive(node: MemoryNode) -> bool:
    with suppress(*CONNECTION_ERRORS):
        async with asyncio.timeout(PROBE_TIMEOUT_S):
            return (await fetch(node.private, "GET", "/health/live", {})).status == 200
    return False
