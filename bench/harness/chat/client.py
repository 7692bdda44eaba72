"""A Socket.IO client that wakes no task and parses no JSON for an event.

It shares the processor with the servers, so its own cost would show in their latency.
"""

import asyncio
import json
import math
import time
from collections.abc import Callable
from ipaddress import IPv4Address
from typing import Any

from ..memory.client import ACK, ACK_ID, CONNECT, EVENT, PING, PONG
from ..memory.transports import (
    CLOSE,
    FINAL,
    LENGTH_16,
    LENGTH_64,
    OPCODE,
    PATH,
    UPGRADE_HEADERS,
    encode_frame,
)
from ..servers.tokens import LIFETIME_S, sign_token

OPEN = b"0"
# Each user has a source address, so that the limits per address can keep their defaults.
FIRST_SOURCE = IPv4Address("127.1.0.1")
# Shared by all connections. Without it, asyncio allocates 256 KiB for each read.
READ_BUFFER = memoryview(bytearray(64 * 1024))


class Client:
    """One user's socket. It keeps its `pid` and offset from one connection to the next."""

    def __init__(self, user: int, on_event: Callable[[bytes], None]):
        self._source = str(FIRST_SOURCE + user)
        self._user = f"user-{user}"
        self._auth: dict[str, str] = {}
        self._signed_at = -math.inf
        self._on_event = on_event
        self._last_with_offset = b""
        self._link = Link(self._handle_event)

    @property
    def has_offset(self) -> bool:
        return bool(self._last_with_offset)

    @property
    def offset(self) -> str:
        return str(json.loads(self._last_with_offset.removeprefix(EVENT))[-1])

    async def connect(self, address: str) -> bool:
        """Connects to the main namespace, and returns whether the socket was recovered."""
        host, port = address.split(":")
        _, self._link = await asyncio.get_running_loop().create_connection(
            lambda: Link(self._handle_event), host, int(port), local_addr=(self._source, 0)
        )
        await self._link.open(address)
        if time.monotonic() - self._signed_at > LIFETIME_S / 2:
            self._auth["token"], self._signed_at = sign_token(self._user), time.monotonic()
        if self.has_offset:
            self._auth["offset"] = self.offset
        self._link.send(CONNECT + json.dumps(self._auth).encode())
        pid = (await self._link.read_reply(CONNECT)).get("pid")
        previous = self._auth.pop("pid", None)
        if pid is None:
            return False
        self._auth["pid"] = pid
        return bool(pid == previous)

    async def request(self, event: str, *arguments: object) -> None:
        """Subscribes or unsubscribes, which must succeed for all rooms."""
        self._link.send(EVENT + ACK_ID + json.dumps([event, *arguments]).encode())
        (reply,) = await self._link.read_reply(ACK + ACK_ID)
        if not reply["ok"] or reply.get("rejected"):
            raise ConnectionError(f"{event} failed: {str(reply)[:200]}")

    async def wait_closed(self) -> None:
        """Returns when the connection ends, or the server disconnects the socket."""
        await self._link.replies.get()

    def drop(self) -> None:
        """Closes the connection without a DISCONNECT."""
        self._link.close()

    def _handle_event(self, packet: bytes) -> None:
        if packet.endswith(b'"]'):
            self._last_with_offset = packet
        self._on_event(packet)


class Link(asyncio.BufferedProtocol):
    """An Engine.IO connection over WebSocket."""

    def __init__(self, on_event: Callable[[bytes], None]):
        # Packets other than events and pings, and finally the reason for the connection's end.
        self.replies = asyncio.Queue[bytes]()
        self._on_event = on_event
        self._transport: asyncio.Transport | None = None
        self._is_upgraded = False
        self._unparsed = self._fragments = b""

    async def open(self, address: str) -> None:
        headers = {"Host": address, **UPGRADE_HEADERS}
        head = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        self._write(f"GET {PATH}websocket HTTP/1.1\r\n{head}\r\n".encode())
        await self.read_reply(OPEN)

    def send(self, packet: bytes) -> None:
        self._write(encode_frame(packet))

    async def read_reply(self, prefix: bytes) -> Any:
        if not (packet := await self.replies.get()).startswith(prefix):
            raise ConnectionError(packet.decode())
        return json.loads(packet.removeprefix(prefix))

    def close(self) -> None:
        if self._transport:
            self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport), "a TCP transport can read and write"
        self._transport = transport

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        self.replies.put_nowait(f"the connection ended: {exc!r}".encode())

    def get_buffer(self, sizehint: int) -> memoryview:
        return READ_BUFFER

    def buffer_updated(self, nbytes: int) -> None:
        data = self._unparsed + READ_BUFFER[:nbytes]
        self._unparsed = self._parse_frames(data) if self._is_upgraded else self._parse_head(data)

    def _write(self, data: bytes) -> None:
        if self._transport:
            self._transport.write(data)

    def _parse_head(self, data: bytes) -> bytes:
        head, is_complete, rest = data.partition(b"\r\n\r\n")
        if not is_complete:
            return data
        if not head.startswith(b"HTTP/1.1 101"):
            self.replies.put_nowait(head.splitlines()[0])
            return b""
        self._is_upgraded = True
        return self._parse_frames(rest)

    def _parse_frames(self, data: bytes) -> bytes:
        """Handles the complete frames, and returns the remaining bytes."""
        at = 0
        while (start := at + 2) <= len(data):
            flags, length = data[at], data[at + 1]
            if length >= LENGTH_16:
                start += 8 if length == LENGTH_64 else 2
                length = int.from_bytes(data[at + 2 : start], "big")
            if start + length > len(data):
                break
            at = start + length
            self._handle_frame(flags, data[start:at])
        return data[at:]

    def _handle_frame(self, flags: int, payload: bytes) -> None:
        packet, self._fragments = self._fragments + payload, b""
        if flags & OPCODE == CLOSE:
            self.close()
        elif not flags & FINAL:
            self._fragments = packet
        elif packet.startswith(EVENT):
            self._on_event(packet)
        elif packet == PING:
            self.send(PONG)
        else:
            self.replies.put_nowait(packet)
