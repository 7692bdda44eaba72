"""The client side of Engine.IO's WebSocket and long-polling transports, for text packets."""

import gzip
import json
import struct
import zlib
from collections import deque
from typing import Protocol

from .net import Connection, fetch

PATH = "/socket.io/?EIO=4&transport="
UPGRADE_HEADERS = {
    "Connection": "Upgrade",
    "Upgrade": "websocket",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
}
# Frame header fields, from RFC 6455 and RFC 7692.
FINAL, COMPRESSED, OPCODE, MASKED = 0x80, 0x40, 0x0F, 0x80
TEXT, BINARY, CLOSE = 1, 2, 8
LENGTH_16, LENGTH_64 = 126, 127
DEFLATE_TRAILER = b"\x00\x00\xff\xff"
# A mask of zeros leaves the payload unchanged.
MASK = bytes(4)
PACKET_SEPARATOR = b"\x1e"


class Transport(Protocol):
    """Carries Engine.IO packets."""

    async def open(self) -> None:
        """Performs the Engine.IO handshake."""

    async def send(self, packet: bytes) -> None:
        """Sends a packet of less than 64 KiB."""

    async def receive(self) -> bytes:
        """Returns the next packet."""


class WebSocket:
    """A WebSocket, optionally with permessage-deflate."""

    def __init__(self, connection: Connection, deflate: bool = False):
        self._connection = connection
        self._inflater = zlib.decompressobj(-zlib.MAX_WBITS) if deflate else None

    async def open(self) -> None:
        offer = {"Sec-WebSocket-Extensions": "permessage-deflate"} if self._inflater else {}
        response = await self._connection.request(
            "GET", f"{PATH}websocket", UPGRADE_HEADERS | offer
        )
        if response.status != 101:
            raise ConnectionError(f"the handshake failed with status {response.status}")
        if offer and "sec-websocket-extensions" not in response.headers:
            raise ConnectionError("the node declined permessage-deflate")
        await self.receive()

    async def send(self, packet: bytes) -> None:
        self._connection.writer.write(encode_frame(packet))
        await self._connection.writer.drain()

    async def receive(self) -> bytes:
        flags, message = await self._read_frame()
        is_compressed = flags & COMPRESSED
        while not flags & FINAL:
            flags, fragment = await self._read_frame()
            message += fragment
        if is_compressed and self._inflater:
            return self._inflater.decompress(message + DEFLATE_TRAILER)
        return message

    async def _read_frame(self) -> tuple[int, bytes]:
        read = self._connection.reader.readexactly
        flags, length = await read(2)
        if flags & OPCODE == CLOSE:
            raise ConnectionError("the node closed the WebSocket")
        if length >= LENGTH_16:
            length = int.from_bytes(await read(8 if length == LENGTH_64 else 2), "big")
        return flags, await read(length)


class Polling:
    """HTTP long polling. It accepts gzip, as browsers do."""

    def __init__(self, connection: Connection):
        self._connection = connection
        self._path = f"{PATH}polling"
        self._packets: deque[bytes] = deque()

    async def open(self) -> None:
        handshake = json.loads((await self.receive())[1:])
        self._path += f"&sid={handshake['sid']}"

    async def send(self, packet: bytes) -> None:
        response = await fetch(self._connection.address, "POST", self._path, {}, packet)
        if response.status != 200:
            raise ConnectionError(f"a POST failed with status {response.status}")

    async def receive(self) -> bytes:
        if not self._packets:
            self._packets.extend((await self._poll()).split(PACKET_SEPARATOR))
        return self._packets.popleft()

    async def _poll(self) -> bytes:
        response = await self._connection.request("GET", self._path, {"Accept-Encoding": "gzip"})
        if response.status != 200:
            raise ConnectionError(f"a poll failed with status {response.status}")
        if response.headers.get("content-encoding") == "gzip":
            return gzip.decompress(response.body)
        return response.body


def encode_frame(packet: bytes, opcode: int = TEXT) -> bytes:
    """Returns a client's WebSocket frame for a packet of less than 64 KiB."""
    if len(packet) < LENGTH_16:
        header = struct.pack("!BB", FINAL | opcode, MASKED | len(packet))
    else:
        header = struct.pack("!BBH", FINAL | opcode, MASKED | LENGTH_16, len(packet))
    return header + MASK + packet
