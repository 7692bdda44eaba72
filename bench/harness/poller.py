"""Many connections in one epoll loop. The protocol of each is a generator."""

import select
import socket
import struct
import time
from collections.abc import Callable, Generator

from .load import Invalid

TIMEOUT_S = 120
POLL_S = 0.05
READ_BYTES = 65536

# The protocol of one connection, which is sent the bytes of each read.
Reader = Generator[None, bytes, None]


class Poller:
    """Owns connections, and passes what arrives on each to its reader."""

    def __init__(self, describe_progress: Callable[[], str]):
        self._describe_progress = describe_progress
        self._epoll = select.epoll()
        self._connections: dict[int, tuple[socket.socket, Reader]] = {}

    def register(self, tcp: socket.socket, reader: Reader) -> None:
        """Runs the reader up to its first read."""
        self._connections[tcp.fileno()] = (tcp, reader)
        self._epoll.register(tcp, select.EPOLLIN)
        next(reader)

    def unregister(self, tcp: socket.socket) -> None:
        """Stops reading from a connection, but leaves it open."""
        self._epoll.unregister(tcp)

    def poll(self, timeout_s: float) -> None:
        """Reads once from each connection that has data, waiting at most so long for the first."""
        for descriptor, _ in self._epoll.poll(timeout_s):
            tcp, reader = self._connections[descriptor]
            try:
                if not (data := tcp.recv(READ_BYTES)):
                    raise Invalid("a node closed a connection")
                reader.send(data)
            except OSError as error:
                raise Invalid(f"a connection failed: {error}") from error

    def poll_until(self, is_done: Callable[[], bool]) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while not is_done():
            if time.monotonic() > deadline:
                raise Invalid(f"timed out at {self._describe_progress()}")
            self.poll(POLL_S)

    def reset(self, tcp: socket.socket) -> None:
        """Closes a connection and leaves no port in TIME_WAIT, which would slow later connects."""
        del self._connections[tcp.fileno()]
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        tcp.close()

    def close(self) -> None:
        for tcp, _ in list(self._connections.values()):
            self.reset(tcp)
        self._epoll.close()


def dial(address: str) -> socket.socket:
    host, port = address.split(":")
    tcp = socket.socket()
    tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    tcp.connect((host, int(port)))
    return tcp
