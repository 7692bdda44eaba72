"""Clients on several nodes at once, and a backend that streams emits to them.

Logins are encoded before a measurement, because a slow generator would make the nodes' batches
smaller.
"""

import json
import socket
import time
from collections.abc import Iterator, Sequence

from .load import Invalid
from .memory.client import ACK_ID, CONNECT, EVENT, PING, PONG
from .memory.transports import encode_frame
from .poller import Poller, Reader, dial
from .servers.tidings import HEADERS
from .servers.tokens import sign_token
from .wire import UPGRADE, check_results, encode_head, is_subscribed, read_head, split_frame

CONCURRENT_CONNECTS = 32
STREAM_WINDOW = 256


class Fleet:
    """Users with one WebSocket each. User `n` connects to node `n` modulo the number of nodes."""

    def __init__(self, addresses: Sequence[str], clients: int, channel: str, first_user: int = 0):
        self._addresses = addresses
        self._logins = [
            encode_frame(CONNECT + json.dumps({"token": sign_token(f"user-{user}")}).encode())
            for user in range(first_user, first_user + clients)
        ]
        self._subscribe = encode_frame(EVENT + ACK_ID + f'["subscribe:{channel}",{{}}]'.encode())
        self._poller = Poller(lambda: f"{self._subscribed} clients, {self._events} events")
        self._subscribed = 0
        self._is_streaming = False
        self._events = 0

    def connect(self) -> None:
        """Connects and subscribes all clients, `CONCURRENT_CONNECTS` at a time on each node."""
        clients, nodes = len(self._logins), len(self._addresses)
        queues = [iter(range(node, clients, nodes)) for node in range(nodes)]
        for users in queues * CONCURRENT_CONNECTS:
            self._connect_next(users)
        self._poller.poll_until(lambda: self._subscribed == clients)

    def stream(self, address: str, emits: Sequence[str]) -> None:
        """Sends emits to the stream route, `STREAM_WINDOW` at a time, and awaits an event each."""
        deliveries = self._events + len(emits)
        self._is_streaming = True
        tcp = dial(address)
        self._poller.register(tcp, self._run_stream(tcp, emits))
        self._poller.poll_until(lambda: not self._is_streaming and self._events >= deliveries)

    def poll_for(self, seconds: float) -> None:
        """Keeps answering pings and counting events."""
        ends_at = time.monotonic() + seconds
        self._poller.poll_until(lambda: time.monotonic() >= ends_at)

    def close(self) -> None:
        self._poller.close()

    def _connect_next(self, users: Iterator[int]) -> None:
        if (user := next(users, None)) is not None:
            tcp = dial(self._addresses[user % len(self._addresses)])
            self._poller.register(tcp, self._run_client(tcp, user, users))

    def _run_client(self, tcp: socket.socket, user: int, next_users: Iterator[int]) -> Reader:
        tcp.sendall(UPGRADE)
        _, buffer = yield from read_head(b"101")
        while True:
            while (frame := split_frame(buffer)) is None:
                buffer += yield
            packet, buffer = frame
            if packet.startswith(b'42["trade:'):
                self._events += 1
            elif packet.startswith(b"0"):
                tcp.sendall(self._logins[user])
            elif packet.startswith(CONNECT):
                tcp.sendall(self._subscribe)
            elif is_subscribed(packet):
                self._subscribed += 1
                self._connect_next(next_users)
            elif packet == PING:
                tcp.sendall(encode_frame(PONG))
            elif not packet.startswith(EVENT):
                raise Invalid(f"user {user} received {packet!r}")

    def _run_stream(self, tcp: socket.socket, emits: Sequence[str]) -> Reader:
        headers = HEADERS | {"Transfer-Encoding": "chunked"}
        sent, answered = STREAM_WINDOW, 0
        tcp.sendall(encode_head("POST /api/v1/emit/stream", headers) + _encode_chunk(emits[:sent]))
        _, buffer = yield from read_head(b"200")
        while True:
            *results, buffer = buffer.split(b"}\n")
            for result in results:
                check_results(result)
            answered += len(results)
            if answered == len(emits):
                break
            if lines := emits[sent : answered + STREAM_WINDOW]:
                tcp.sendall(_encode_chunk(lines))
                sent += len(lines)
            buffer += yield
        tcp.sendall(_encode_chunk([]))
        self._is_streaming = False
        self._poller.unregister(tcp)
        yield


def _encode_chunk(lines: Sequence[str]) -> bytes:
    data = "".join(f"{line}\n" for line in lines).encode()
    return b"%x\r\n%b\r\n" % (len(data), data)
