"""Many retained events, before and after a restart.

Reads `VmRSS`, kills and restarts all nodes, and reads it again. The run is valid only if each
room's history then has all its events.
"""

import asyncio
import json
from typing import Any

from ..load import Invalid
from ..servers.memory import Deployment
from ..servers.tidings import HEADERS
from .backend import Backend
from .client import own_room
from .net import fetch
from .tasks import for_each

EVENTS_PER_ROOM = 200
CONCURRENT_READS = 4
SETTLE_S = 3


async def measure(deployment: Deployment, events: int) -> dict[str, Any]:
    """Returns the memory of a full history, and checks that it holds every event."""
    rooms = events // EVENTS_PER_ROOM
    await Backend(deployment).fill(events, lambda number: own_room(number % rooms))
    filled = await _sample(deployment)
    deployment.restart()
    restarted = await _sample(deployment)
    # Last, so that the reads do not affect the samples.
    await for_each(range(rooms), CONCURRENT_READS, lambda user: _check_room(deployment, user))
    return {"filled": filled, "restarted": restarted}


async def _sample(deployment: Deployment) -> dict[str, float | None]:
    await asyncio.sleep(SETTLE_S)
    resident = {node: node.resident_bytes() for node in deployment.members}
    counted = {node: size for node in resident if (size := node.metric("tidings_memory_bytes"))}
    return {
        "resident": max(resident.values()),
        "counted": max(counted.values(), default=None),
        "ratio": max((resident[node] / counted[node] for node in counted), default=None),
        "history": max(node.metric("tidings_recovery_bytes") or 0 for node in resident),
    }


async def _check_room(deployment: Deployment, user: int) -> None:
    room = own_room(user)
    path = f"/api/v1/rooms/{room}/history?limit={EVENTS_PER_ROOM + 1}"
    response = await fetch(deployment.members[0].private, "GET", path, HEADERS)
    if response.status != 200:
        raise Invalid(f"failed to read {room}: {response.status} {response.body.decode()}")
    retained = len(json.loads(response.body)["events"])
    if retained != EVENTS_PER_ROOM:
        raise Invalid(f"{room} retains {retained} of {EVENTS_PER_ROOM} events")
