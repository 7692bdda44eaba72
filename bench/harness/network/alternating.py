"""One sender that alternates recoverable emits to single users and live emits to a large room."""

import asyncio
import json
import time
from collections.abc import Sequence
from contextlib import suppress
from statistics import median
from typing import Any, cast

from ..load import Invalid
from ..memory.client import Client
from ..memory.net import Connection, connect_loopback
from ..memory.tasks import for_each, wait_until
from ..memory.transports import WebSocket
from ..servers.emulated import CommandCluster
from ..servers.tidings import HEADERS
from .audience import CONCURRENT_CONNECTS
from .commands import CONNECT_TIMEOUT_S, DELIVERY_TIMEOUT_S, Effects, offer
from .senders import Command, Kind, Sender, discard

RATE = 500
DURATION_S = 30
MEMBERS = 500
# Only these members decode their events. They also get the recoverable ones.
PROBES = 12
ROOM = "everybody"
READ_INTERVAL_S = 1


async def measure(cluster: CommandCluster, sender: type[Sender]) -> dict[str, Any]:
    commands = [_plan(number) for number in range(RATE * DURATION_S)]
    probes = [Effects(commands) for _ in range(PROBES)]
    clients = [await connect_loopback(cluster.address_for(user)) for user in range(MEMBERS)]
    tasks = []

    async def subscribe(user: int) -> None:
        client, socket = Client(user), WebSocket(clients[user])
        await client.connect(socket)
        await client.subscribe()
        reading = probes[user].listen(socket) if user < PROBES else discard(clients[user])
        tasks.append(asyncio.create_task(reading))

    backend = sender(cluster, commands, clients)
    async with asyncio.timeout(CONNECT_TIMEOUT_S):
        await for_each(range(MEMBERS), CONCURRENT_CONNECTS, subscribe)
        await _fill_room(cluster)
        await backend.open()
    tasks.append(asyncio.create_task(_read_rarely(clients[PROBES:])))
    owed = [
        (it.number, probe)
        for it in commands
        for probe in (probes if it.kind is Kind.LIVE else [probes[it.user]])
    ]

    def count_missing() -> int:
        return len(owed) - sum(len(it.seen_at) for it in probes)

    started_at = time.monotonic()
    await offer(backend, commands, started_at, RATE)
    with suppress(TimeoutError):
        async with asyncio.timeout(DELIVERY_TIMEOUT_S):
            await wait_until(lambda: count_missing() == 0)
    now = time.monotonic()
    delays = [probe.seen_at.get(number, now) - started_at - number / RATE for number, probe in owed]
    third = len(delays) // 3
    return {
        "max_s": max(delays),
        "p50_s": median(delays),
        "growth": median(delays[-third:]) / median(delays[:third]),
        "faults": count_missing() + sum(it.repeated for it in probes),
    }


def _plan(number: int) -> Command:
    user = number // 2 % PROBES
    if number % 2:
        return Command(number, Kind.LIVE, user, ROOM)
    return Command(number, Kind.RECOVERABLE, user, f"own:user-{user}")


async def _fill_room(cluster: CommandCluster) -> None:
    api = await connect_loopback(cluster.members[0].private)
    body = json.dumps({"users": [f"user-{user}" for user in range(MEMBERS)]}).encode()
    response = await api.request("POST", f"/api/v1/rooms/{ROOM}/join", HEADERS, body)
    if json.loads(response.body).get("sockets") != MEMBERS:
        raise Invalid(f"failed to fill the room: {response.body.decode()}")


async def _read_rarely(clients: Sequence[Connection]) -> None:
    """Reads in bulk, so that the load generator leaves the processor to the nodes."""
    transports = [cast(asyncio.Transport, it.writer.transport) for it in clients]
    for transport in transports:
        transport.pause_reading()
    while True:
        for transport in transports:
            transport.resume_reading()
            await asyncio.sleep(READ_INTERVAL_S / len(transports))
            transport.pause_reading()
