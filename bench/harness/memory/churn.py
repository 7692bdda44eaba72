"""Equal batches of rooms, users and tabs that are each used once.

In each batch, new rooms get one event, and new users subscribe and close their connection without
a DISCONNECT. The log and the `.jsonl` file have memory and disk use after each batch. On an idle
machine, the third batch ends before the first one's rate limit counters expire, which raises the
ratio of memory to about 1.08.
"""

import asyncio
from contextlib import closing
from typing import Any
from uuid import uuid4

from ..machine import disk_bytes
from ..servers.memory import MIB, Deployment, MemoryNode
from ..session import say
from .backend import Backend
from .client import CONCURRENT_CONNECTS, Client
from .net import connect_client
from .tasks import for_each
from .transports import WebSocket

BATCHES = 10
SETTLE_S = 1


async def measure(deployment: Deployment, rooms: int, users: int) -> dict[str, Any]:
    """Returns memory and disk use after each batch, and the growth from the third to the last."""
    backend = Backend(deployment)
    batches = []
    for batch in range(BATCHES):
        visitors = range(batch * users, (batch + 1) * users)
        await backend.fill(rooms, lambda _: f"job:{uuid4()}")
        await for_each(visitors, CONCURRENT_CONNECTS, lambda user: _visit(deployment, user))
        await asyncio.sleep(SETTLE_S)
        samples = [_sample(node) for node in deployment.members]
        batches.append({name: max(sample[name] for sample in samples) for name in samples[0]})
        sizes = ", ".join(f"{name} {size / MIB:.1f}" for name, size in batches[-1].items())
        say(f"{deployment.name}, MiB after batch {batch + 1}: {sizes}")
    third, last = batches[2], batches[-1]
    growth = {name: last[name] / third[name] for name in ("resident", "disk")}
    return {"batches": batches, "third": third, "last": last, "growth": growth}


async def _visit(deployment: Deployment, user: int) -> None:
    """Subscribes and closes without a DISCONNECT, which leaves a recovery record behind."""
    with closing(await connect_client(deployment.address_for(user))) as connection:
        client = Client(user)
        await client.connect(WebSocket(connection))
        await client.subscribe()


def _sample(node: MemoryNode) -> dict[str, float]:
    counted = node.metric("tidings_memory_bytes")
    return {
        "resident": node.resident_bytes(),
        **({} if counted is None else {"counted": counted}),
        "disk": disk_bytes(node.data),
        "store/history": disk_bytes(node.data / "store/history"),
        "store/sled": disk_bytes(node.data / "store/sled"),
    }
