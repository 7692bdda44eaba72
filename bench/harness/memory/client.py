"""A Socket.IO client with connection state recovery."""

import json
from collections.abc import Callable
from typing import Any

from ..servers.tokens import sign_token
from .transports import Transport

CLOSE, PING, PONG = b"1", b"2", b"3"
CONNECT, DISCONNECT, EVENT, ACK, CONNECT_ERROR = b"40", b"41", b"42", b"43", b"44"
ACK_ID = b"0"
EVENT_NAME = "update"
SHARED_ROOM = "shared"
CONCURRENT_CONNECTS = 64


def own_room(user: int) -> str:
    """Returns the room of which only this user is a member."""
    return f"own:user-{user}"


class Client:
    """One user's socket. It keeps its `pid` and offset from one connection to the next."""

    def __init__(self, user: int, on_event: Callable[[Any], None] = lambda _: None):
        self._auth = {"token": sign_token(f"user-{user}")}
        self._on_event = on_event

    async def connect(self, transport: Transport) -> bool:
        """Connects to the main namespace, and returns whether the socket was recovered."""
        self._transport = transport
        await transport.open()
        await transport.send(CONNECT + json.dumps(self._auth).encode())
        pid = (await self._read_reply(CONNECT)).get("pid")
        previous = self._auth.pop("pid", None)
        if pid is None:
            return False
        self._auth["pid"] = pid
        return bool(pid == previous)

    async def subscribe(self) -> None:
        """Joins the shared room and the user's own."""
        await self._transport.send(EVENT + ACK_ID + b'["subscribe:feed",{}]')
        (reply,) = await self._read_reply(ACK + ACK_ID)
        if not reply["ok"]:
            raise ConnectionError(f"failed to subscribe: {reply}")

    async def listen(self) -> None:
        """Handles packets until the connection fails."""
        while True:
            await self._handle(await self._transport.receive())

    async def pong(self) -> None:
        await self._transport.send(PONG)

    async def _read_reply(self, prefix: bytes) -> Any:
        while not (packet := await self._transport.receive()).startswith(prefix):
            await self._handle(packet)
        return json.loads(packet.removeprefix(prefix))

    async def _handle(self, packet: bytes) -> None:
        if packet.startswith(EVENT):
            event = json.loads(packet.removeprefix(EVENT))
            if "pid" in self._auth and isinstance(event[-1], str):
                self._auth["offset"] = event[-1]
            if event[0] == EVENT_NAME:
                self._on_event(event[1])
        elif packet == PING:
            await self.pong()
        elif packet.startswith((CLOSE, DISCONNECT, CONNECT_ERROR)):
            raise ConnectionError(f"the node disconnected the client: {packet.decode()}")
