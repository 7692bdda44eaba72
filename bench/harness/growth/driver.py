"""Clients on all nodes, and requests to the first."""

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from ..chat.client import Client
from ..load import Invalid
from ..memory.client import CONCURRENT_CONNECTS, EVENT_NAME
from ..memory.net import Pool
from ..memory.tasks import for_each
from ..servers.memory import Deployment
from ..servers.tidings import HEADERS

EVENT = {"event": EVENT_NAME, "data": {"text": "hello"}}
EVENT_PREFIX = f'42["{EVENT_NAME}"'.encode()


class Driver:
    """Performs operations, each of which must succeed."""

    def __init__(self, cluster: Deployment):
        self.cluster = cluster
        self.deliveries = 0
        self._clients: dict[int, Client] = {}
        self._pool = Pool(cluster.members[0].private)

    async def connect(self, users: Iterable[int], *rooms: str) -> None:
        """Connects users, and subscribes them to `rooms`, in which `{}` stands for the user."""

        async def connect_one(user: int) -> None:
            client = self._clients[user] = Client(user, self._count_delivery)
            await client.connect(self.cluster.address_for(user))
            for room in rooms:
                await self.subscribe(user, [room.format(user)])

        await for_each(users, CONCURRENT_CONNECTS, connect_one)

    async def subscribe(self, user: int, rooms: Sequence[str], *options: object) -> None:
        """Subscribes to rooms of one channel, with one request."""
        channel, ids = rooms[0].split(":")[0], [room.split(":")[1] for room in rooms]
        await self._clients[user].request(f"subscribe:{channel}", {"ids": ids}, *options)

    async def unsubscribe(self, user: int, room: str) -> None:
        channel, room_id = room.split(":")
        await self._clients[user].request(f"unsubscribe:{channel}", {"id": room_id})

    async def recover(self, user: int) -> None:
        """Drops a user's connection, and recovers it on the next node."""
        self._clients[user].drop()
        if not await self._clients[user].connect(self.cluster.address_for(user + 1)):
            raise Invalid("a client failed to recover")

    async def emit(self, target: Mapping[str, object]) -> None:
        await self.call("POST", "/emit", {**EVENT, **target})

    async def emit_batch(self, rooms: Iterable[str], **fields: object) -> None:
        batch = [{**EVENT, **fields, "room": room} for room in rooms]
        for result in (await self.call("POST", "/emit/batch", batch))["results"]:
            if "error" in result:
                raise Invalid(f"failed to emit: {result}")

    async def call(self, method: str, path: str, body: object = None) -> Any:
        encoded = b"" if body is None else json.dumps(body).encode()
        connection = await self._pool.take()
        response = await self._pool.request(connection, method, f"/api/v1{path}", HEADERS, encoded)
        if response.status not in (200, 202) or b'"unreachable"' in response.body:
            raise Invalid(f"{method} {path} failed: {response.status} {response.body[:200]!r}")
        return json.loads(response.body)

    def _count_delivery(self, packet: bytes) -> None:
        self.deliveries += packet.startswith(EVENT_PREFIX)
