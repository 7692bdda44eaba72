"""One large event to many clients in a recoverable room.

Each client first gets an event of its own, so that the cursors differ. The result is the growth of
`VmHWM` from then until all clients have the payload, which is random base64.
"""

import asyncio
import json
import ssl
from collections.abc import Callable
from contextlib import ExitStack, closing
from typing import Any

from ..load import Invalid
from ..servers.memory import Deployment
from .backend import Backend, random_text
from .client import CONCURRENT_CONNECTS, SHARED_ROOM, Client, own_room
from .net import Connection, connect_client
from .tasks import for_each, wait_until
from .transports import Transport, WebSocket

PAYLOAD_BYTES = 300_000
DELIVERY_TIMEOUT_S = 120
SETTLE_S = 1


async def measure(
    deployment: Deployment, clients: int, transport: Callable[[Connection], Transport] = WebSocket
) -> dict[str, Any]:
    """Returns how far the event raises a node's peak memory."""
    nodes, backend, tls = deployment.members, Backend(deployment), _tls_context(deployment)
    payload = {"text": random_text(PAYLOAD_BYTES)}
    warmed_up: set[int] = set()
    received: set[int] = set()
    listeners: list[asyncio.Task[None]] = []

    async def join(user: int) -> None:
        connection = await connect_client(deployment.address_for(user), tls)
        stack.enter_context(closing(connection))
        client = Client(user, lambda data: (received if data == payload else warmed_up).add(user))
        await client.connect(transport(connection))
        await client.subscribe()
        listeners.append(asyncio.create_task(client.listen()))
        stack.callback(listeners[-1].cancel)

    with ExitStack() as stack:
        await for_each(range(clients), CONCURRENT_CONNECTS, join)
        # An event in its own room gives each client a different cursor.
        await backend.fill(clients, own_room)
        await _wait_for_delivery(warmed_up, listeners)
        await asyncio.sleep(SETTLE_S)
        before = {node: node.reset_peak() for node in nodes}
        if not all(await backend.emit([(SHARED_ROOM, json.dumps(payload))])):
            raise Invalid("the emit was rejected")
        await _wait_for_delivery(received, listeners)
        return {
            "growth": max(node.peak_bytes() - before[node] for node in nodes),
            "before": max(before.values()),
            "received": len(received),
        }


async def _wait_for_delivery(recipients: set[int], listeners: list[asyncio.Task[None]]) -> None:
    def is_delivered() -> bool:
        if failed := next((task for task in listeners if task.done()), None):
            raise Invalid(f"a client was disconnected: {failed.exception()!r}")
        return len(recipients) == len(listeners)

    try:
        await asyncio.wait_for(wait_until(is_delivered), DELIVERY_TIMEOUT_S)
    except TimeoutError:
        raise Invalid(f"only {len(recipients)} of {len(listeners)} clients got an event") from None


def _tls_context(deployment: Deployment) -> ssl.SSLContext | None:
    if not deployment.setup.tls:
        return None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(deployment.supplies.certificates().authority)
    return context
