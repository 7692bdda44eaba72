"""Stalled clients, a backend at full speed and a reconnect storm, under a memory cap.

1. Some clients stop reading. They still send pongs, so the ping timeout does not close them.
2. The backend emits to every room in turn: 32 KiB to a stalled client's room, and 200 bytes to the
   others. It honours `Retry-After`, and stops after 2 MiB per stalled client or 90 s. "Clients
   shed" are those that the nodes no longer hold at that point.
3. All clients drop their connections, miss one more event per room, and reconnect at once with
   their `pid` and offset. After a failure they retry with the backoff of `socket.io-client`, and
   after `recovered: false` they subscribe again.
4. "Seconds until normal" run from the drop until all clients are connected and have received a
   probe emit, and every `/health` is `ok`. Probes are a second apart, for at most 90 s.

A silent loss is an accepted event that a subscribed client never received. `recovered: false`
excuses only the events between the last one that the client received and its new subscription.
"""

import asyncio
import json
import time
from collections import Counter
from contextlib import suppress
from typing import Any

from ..servers.memory import MIB, Deployment
from ..session import say
from .audit import count_faults
from .backend import SMALL_EVENT_BYTES, Backend
from .client import CONCURRENT_CONNECTS, SHARED_ROOM
from .net import CONNECTION_ERRORS, fetch
from .publisher import Publisher
from .subscriber import Subscriber
from .tasks import for_each, wait_until

LARGE_EVENT_BYTES = 32 * 1024
# Twice the default `limits.outbox`.
FLOOD_BYTES_PER_STALLED_CLIENT = 2 * MIB
FLOOD_TIMEOUT_S = 90
OFFLINE_TIMEOUT_S = 2
RECOVERY_TIMEOUT_S = 90
PROBE_INTERVAL_S = 1
TAIL_TIMEOUT_S = 10


async def measure(deployment: Deployment, clients: int, stalled: int) -> dict[str, Any]:
    """Runs the overload to its end, or until a node aborts."""
    nodes, overload = deployment.members, _Overload(deployment, clients, stalled)
    peak = 0
    run = asyncio.create_task(overload.run())
    # The peak cannot be read once a process has exited.
    while not run.done() and all(node.is_running() for node in nodes):
        await asyncio.wait([run], timeout=0.1)
        peak = max(peak, *(node.peak_bytes() for node in nodes))
    aborted = [node for node in nodes if not node.is_running()]
    for node in aborted:
        say(node.describe_exit())
    run.cancel()
    return {
        "aborts": len(aborted),
        "peak": peak,
        "flooded_per_node": overload.flooded_bytes / len(nodes),
        **({} if aborted else run.result()),
    }


class _Overload:
    def __init__(self, deployment: Deployment, clients: int, stalled: int):
        # Bytes that were accepted for the stalled clients' own rooms.
        self.flooded_bytes = 0
        self._deployment = deployment
        self._publisher = Publisher(Backend(deployment))
        self._clients = [Subscriber(user, deployment.address_for(user)) for user in range(clients)]
        self._stalled, self._readers = self._clients[:stalled], self._clients[stalled:]
        rooms = [SHARED_ROOM, *(client.room for client in self._clients)]
        self._small_events = [(room, SMALL_EVENT_BYTES) for room in rooms]

    async def run(self) -> dict[str, Any]:
        await for_each(self._clients, CONCURRENT_CONNECTS, _connect)
        # Every client gets an offset before it stalls.
        await self._wait_until_normal()
        for client in self._stalled:
            client.stall()
        with suppress(TimeoutError):
            await asyncio.wait_for(self._flood(), FLOOD_TIMEOUT_S)
        shed = len(self._clients) - self._total("tidings_connections")
        seconds = await self._reconnect_all()
        with suppress(TimeoutError):
            await asyncio.wait_for(wait_until(lambda: not self._audit()["lost"]), TAIL_TIMEOUT_S)
        faults = self._audit()
        return {
            "seconds": seconds,
            "lost": faults["lost"],
            "misdelivered": faults["duplicated"] + faults["reordered"],
            "unrecovered_readers": sum(client.failed_recoveries for client in self._readers),
            "unrecovered_stalled": sum(client.failed_recoveries for client in self._stalled),
            "shed": shed,
            "reader_disconnects": sum(client.disconnects for client in self._readers),
            "rejected": self._publisher.rejected,
            "shed_actions": [
                node.series("tidings_memory_shed_total") for node in self._deployment.members
            ],
        }

    async def _flood(self) -> None:
        large = {client.room: LARGE_EVENT_BYTES for client in self._stalled}
        events = [(room, large.get(room, size)) for room, size in self._small_events]
        while self.flooded_bytes < FLOOD_BYTES_PER_STALLED_CLIENT * len(self._stalled):
            await self._publisher.publish(events)
            accepted = sum(len(self._publisher.accepted[room]) for room in large)
            self.flooded_bytes = accepted * LARGE_EVENT_BYTES

    async def _reconnect_all(self) -> float | None:
        """Returns the seconds from the drop until all is normal, or None after the timeout."""
        dropped_at = time.monotonic()
        await asyncio.gather(*(client.drop() for client in self._clients))
        # Gives the readers something to recover, too.
        with suppress(TimeoutError):
            await asyncio.wait_for(self._publisher.publish(self._small_events), OFFLINE_TIMEOUT_S)
        for client in self._clients:
            client.start()
        try:
            await asyncio.wait_for(self._wait_until_normal(), RECOVERY_TIMEOUT_S)
        except TimeoutError:
            ready = sum(client.ready.is_set() for client in self._clients)
            say(f"not back to normal: {ready} clients connected, health {await self._health()}")
            return None
        return time.monotonic() - dropped_at

    async def _wait_until_normal(self) -> None:
        await wait_until(lambda: all(client.ready.is_set() for client in self._clients))
        probe = self._publisher.next_number[SHARED_ROOM]
        while not await self._is_normal(probe):
            await self._publisher.publish([(SHARED_ROOM, SMALL_EVENT_BYTES)])
            await asyncio.sleep(PROBE_INTERVAL_S)

    async def _is_normal(self, probe: int) -> bool:
        return all(health["status"] == "ok" for health in await self._health()) and all(
            client.ready.is_set() and client.has_received(SHARED_ROOM, probe)
            for client in self._clients
        )

    async def _health(self) -> list[dict[str, Any]]:
        return [await _fetch_health(node.private) for node in self._deployment.members]

    def _audit(self) -> Counter[str]:
        faults: Counter[str] = Counter()
        for client in self._clients:
            for subscription in client.subscriptions:
                faults += count_faults(subscription, self._publisher.accepted[subscription.room])
        return faults

    def _total(self, metric: str) -> float:
        return sum(node.metric(metric) or 0 for node in self._deployment.members)


async def _connect(client: Subscriber) -> None:
    client.start()
    await client.ready.wait()


async def _fetch_health(address: str) -> Any:
    try:
        return json.loads((await fetch(address, "GET", "/health", {})).body)
    except CONNECTION_ERRORS:
        return {"status": "unreachable"}
