"""TCP connections and HTTP requests on asyncio."""

import asyncio
import socket
import ssl
import time
from collections import deque
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass

# Linux sizes a send buffer by the segment size. With loopback's 64 kB, the kernel would take
# megabytes for each client, which a node on a real network has to queue itself.
ETHERNET_MSS_BYTES = 1460
CLIENT_RECEIVE_BUFFER_BYTES = 32 * 1024
CONNECTION_ERRORS = (OSError, EOFError)
# Older idle connections are not reused, because the node may be closing them.
MAX_IDLE_S = 2


@dataclass(frozen=True)
class Response:
    """An HTTP response. Header names are in lower case."""

    status: int
    headers: dict[str, str]
    body: bytes


@dataclass(frozen=True)
class Connection:
    """A TCP or TLS connection to a node."""

    address: str
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def request(
        self, method: str, path: str, headers: Mapping[str, str], body: bytes = b""
    ) -> Response:
        """Sends an HTTP/1.1 request and reads its response."""
        sent = {"Host": self.address, "Content-Length": str(len(body)), **headers}
        head = "".join(f"{name}: {value}\r\n" for name, value in sent.items())
        self.writer.write(f"{method} {path} HTTP/1.1\r\n{head}\r\n".encode() + body)
        status, *lines = (await self.reader.readuntil(b"\r\n\r\n")).decode().strip().splitlines()
        fields = (line.split(":", 1) for line in lines)
        received = {name.lower(): value.strip() for name, value in fields}
        return Response(int(status.split()[1]), received, await self._read_body(received))

    def close(self) -> None:
        """Closes the socket and discards unsent data."""
        self.writer.transport.abort()

    async def _read_body(self, headers: Mapping[str, str]) -> bytes:
        if headers.get("transfer-encoding") != "chunked":
            return await self.reader.readexactly(int(headers.get("content-length", 0)))
        chunks = []
        while size := int(await self.reader.readuntil(b"\r\n"), 16):
            chunks.append((await self.reader.readexactly(size + 2))[:-2])
        await self.reader.readexactly(2)
        return b"".join(chunks)


class Pool:
    """Idle HTTP connections to one address."""

    def __init__(self, address: str):
        self._address = address
        self._idle = deque[tuple[Connection, float]]()

    async def take(self) -> Connection:
        """Returns an idle connection or a new one."""
        while self._idle and self._idle[0][1] < time.monotonic() - MAX_IDLE_S:
            self._idle.popleft()[0].close()
        return self._idle.pop()[0] if self._idle else await connect_loopback(self._address)

    async def request(
        self, taken: Connection, method: str, path: str, headers: Mapping[str, str], body: bytes
    ) -> Response:
        """Sends a request on a connection from `take`, and then keeps or closes the connection."""
        try:
            response = await taken.request(method, path, headers, body)
        except BaseException:
            taken.close()
            raise
        if response.headers.get("connection") == "close":
            taken.close()
        else:
            self._idle.append((taken, time.monotonic()))
        return response


async def connect_client(address: str, tls: ssl.SSLContext | None = None) -> Connection:
    """Opens a connection for which the kernel buffers about as much as on a real network."""
    host, port = address.split(":")
    tcp = socket.socket(proto=socket.IPPROTO_TCP)
    try:
        tcp.setblocking(False)
        tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, ETHERNET_MSS_BYTES)
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, CLIENT_RECEIVE_BUFFER_BYTES)
        await asyncio.get_running_loop().sock_connect(tcp, (host, int(port)))
    except BaseException:
        tcp.close()
        raise
    streams = await asyncio.open_connection(
        sock=tcp, ssl=tls, server_hostname=host if tls else None
    )
    return Connection(address, *streams)


async def connect_loopback(address: str) -> Connection:
    """Opens a connection with the kernel's default buffers."""
    host, port = address.split(":")
    return Connection(address, *await asyncio.open_connection(host, port))


async def fetch(
    address: str, method: str, path: str, headers: Mapping[str, str], body: bytes = b""
) -> Response:
    """Sends one request on a new connection."""
    with closing(await connect_loopback(address)) as connection:
        return await connection.request(method, path, headers, body)
