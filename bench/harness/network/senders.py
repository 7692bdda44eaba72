"""The ways in which a backend sends commands to a node.

Commands are encoded before the measurement. Responses are read but not checked, because a command
that fails has no effect at its client.
"""

import asyncio
import json
import re
import struct
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from typing import Any

from ..load import Invalid
from ..memory.client import EVENT, EVENT_NAME
from ..memory.net import CONNECTION_ERRORS, Connection, connect_loopback
from ..memory.transports import BINARY, UPGRADE_HEADERS, encode_frame
from ..servers.emulated import CommandCluster
from ..servers.tidings import HEADERS, KEY

# Enough for all requests of six round trips. Further ones wait, which counts as latency.
HTTP_CONNECTIONS = 360
READ_BYTES = 1 << 16
CONTENT_LENGTH = re.compile(rb"content-length: *(\d+)", re.IGNORECASE)
LINK_PROTOCOL = 5
REDIS_LEAVE = 3


class Kind(Enum):
    LIVE = "live"
    RECOVERABLE = "recoverable"
    LEAVE = "leave"


@dataclass(frozen=True)
class Command:
    """An emit of `number` to a user's room, or the user's removal from it."""

    number: int
    kind: Kind
    user: int
    room: str

    @property
    def user_room(self) -> str:
        return f"user:user-{self.user}"

    def as_emit(self) -> dict[str, object]:
        return {"room": self.room, "event": EVENT_NAME, "data": self.number}


class Sender(ABC):
    """One backend, connected to the first node."""

    name: str

    def __init__(
        self, cluster: CommandCluster, commands: Sequence[Command], clients: Sequence[Connection]
    ):
        self._cluster = cluster
        self._node = cluster.members[0]
        self._clients = clients
        self._encoded = [self._encode(it) for it in commands]
        # The event loop holds tasks only weakly.
        self._tasks: list[asyncio.Task[None]] = []

    @abstractmethod
    async def open(self) -> None:
        """Connects."""

    @abstractmethod
    def send(self, commands: Sequence[Command]) -> None:
        """Sends or queues commands, without waiting."""

    @abstractmethod
    def _encode(self, command: Command) -> bytes:
        """Returns the command's entry in `_encoded`."""

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        self._tasks.append(asyncio.create_task(work))


class Requests(Sender):
    """One HTTP request per command, on a pool of connections."""

    name = "HTTP requests"

    async def open(self) -> None:
        self._waiting = deque[bytes]()
        address = self._node.private
        self._idle = deque([await connect_loopback(address) for _ in range(HTTP_CONNECTIONS)])
        for connection in self._idle:
            self._spawn(self._read_responses(connection))

    def send(self, commands: Sequence[Command]) -> None:
        for command in commands:
            self._request(self._encoded[command.number])

    def _encode(self, command: Command) -> bytes:
        if command.kind is Kind.LEAVE:
            return _post(f"rooms/{command.room}/leave", _json({"users": [f"user-{command.user}"]}))
        return self._encode_emit(_json(command.as_emit()))

    def _encode_emit(self, emit: bytes) -> bytes:
        return _post("emit", emit)

    def _request(self, request: bytes) -> None:
        if self._idle:
            self._idle.popleft().writer.write(request)
        else:
            self._waiting.append(request)

    async def _read_responses(self, connection: Connection) -> None:
        with suppress(*CONNECTION_ERRORS):
            while True:
                await _read_http_body(connection.reader)
                self._idle.append(connection)
                if self._waiting:
                    self._request(self._waiting.popleft())


class Batches(Requests):
    """One request for the emits that are due together, and one for each leave."""

    name = "batch"

    def send(self, commands: Sequence[Command]) -> None:
        if emits := [self._encoded[it.number] for it in commands if it.kind is not Kind.LEAVE]:
            self._send_emits(emits)
        super().send([it for it in commands if it.kind is Kind.LEAVE])

    def _encode_emit(self, emit: bytes) -> bytes:
        return emit

    def _send_emits(self, emits: Sequence[bytes]) -> None:
        self._request(_post("emit/batch", b"[%b]" % b",".join(emits)))


class Stream(Batches):
    """One NDJSON stream for all emits, and one request for each leave."""

    name = "stream"

    async def open(self) -> None:
        await super().open()
        self._stream = await connect_loopback(self._node.private)
        self._stream.writer.write(_head("emit/stream", "Transfer-Encoding: chunked"))
        self._spawn(discard(self._stream))

    def _send_emits(self, emits: Sequence[bytes]) -> None:
        lines = b"\n".join(emits) + b"\n"
        self._stream.writer.write(b"%x\r\n%b\r\n" % (len(lines), lines))


class RedisEmitter(Sender):
    """The messages of @socket.io/redis-emitter, pipelined on one connection."""

    name = "Redis connection"

    async def open(self) -> None:
        address = json.loads((self._node.data / "listening.json").read_text())["redis"]
        self._connection = await connect_loopback(address)
        self._connection.writer.write(_resp(b"AUTH", KEY.encode()))
        if (reply := await self._connection.reader.readline()) != b"+OK\r\n":
            raise Invalid(f"the Redis port refused the key: {reply!r}")
        self._spawn(discard(self._connection))

    def send(self, commands: Sequence[Command]) -> None:
        self._connection.writer.write(b"".join(self._encoded[it.number] for it in commands))

    def _encode(self, command: Command) -> bytes:
        rooms = [command.room]
        if command.kind is Kind.LEAVE:
            request = {"type": REDIS_LEAVE, "opts": {"rooms": [command.user_room]}, "rooms": rooms}
            return _resp(b"PUBLISH", b"socket.io-request#/#", _json(request))
        packet = {"type": 2, "nsp": "/", "data": [EVENT_NAME, command.number]}
        message = _pack(["emitter", packet, {"rooms": rooms}])
        return _resp(b"PUBLISH", f"socket.io#/#{command.room}#".encode(), message)


class LinkedServer(Sender):
    """A server without clients of its own, on one link."""

    name = "linked server"

    async def open(self) -> None:
        self._link = await connect_loopback(self._node.private)
        response = await self._link.request("GET", "/api/v1/link", UPGRADE_HEADERS | HEADERS)
        if response.status != 101:
            raise Invalid(f"failed to link: {response.status} {response.body.decode()}")
        # The timeout outlasts the measurement, so pings need no reply.
        ready = {"protocol": LINK_PROTOCOL, "id": "bench", "name": "bench", "timeout": 60_000}
        self._link.writer.write(encode_frame(_pack([{"ready": ready}]), BINARY))
        self._spawn(discard(self._link))

    def send(self, commands: Sequence[Command]) -> None:
        self._link.writer.write(b"".join(self._encoded[it.number] for it in commands))

    def _encode(self, command: Command) -> bytes:
        if command.kind is Kind.LEAVE:
            name, fields = "action", {"rooms": [command.user_room], "leave": [command.room]}
        else:
            packet = f'2["{EVENT_NAME}",{command.number}]'
            name, fields = "emit", {"rooms": [command.room], "p": [packet]}
        return encode_frame(_pack([{name: {"nsp": "/", "except": [], **fields}}]), BINARY)


class HookResponses(Sender):
    """A hook that responds to a client's event with a command, through that client's node."""

    name = "hook responses"

    async def open(self) -> None:
        self._server = await asyncio.start_server(
            lambda reader, writer: self._spawn(self._serve(reader, writer)),
            sock=self._cluster.hook_listener,
        )

    def send(self, commands: Sequence[Command]) -> None:
        for it in commands:
            self._clients[it.user].writer.write(encode_frame(EVENT + b'["command",%d]' % it.number))

    def _encode(self, command: Command) -> bytes:
        is_leave = command.kind is Kind.LEAVE
        return _json({"leave": command.room} if is_leave else {"emit": command.as_emit()})

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(*CONNECTION_ERRORS):
            while True:
                results = (
                    b'{"id":%b,"do":[%b]}' % (_json(it["id"]), self._encoded[it["args"][0]])
                    for it in json.loads(await _read_http_body(reader))["events"]
                )
                body = b'{"results":[%b]}' % b",".join(results)
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))


SENDERS: dict[str, type[Sender]] = {
    "http": Requests,
    "batch": Batches,
    "stream": Stream,
    "redis": RedisEmitter,
    "link": LinkedServer,
    "hook": HookResponses,
}


async def _read_http_body(reader: asyncio.StreamReader) -> bytes:
    length = CONTENT_LENGTH.search(await reader.readuntil(b"\r\n\r\n"))
    if not length:
        raise Invalid("the node sent an HTTP message without a length")
    return await reader.readexactly(int(length[1]))


async def discard(connection: Connection) -> None:
    with suppress(*CONNECTION_ERRORS):
        while await connection.reader.read(READ_BYTES):
            pass


def _head(route: str, framing: str) -> bytes:
    headers = f"Host: localhost\r\nAuthorization: Bearer {KEY}\r\n{framing}"
    return f"POST /api/v1/{route} HTTP/1.1\r\n{headers}\r\n\r\n".encode()


def _post(route: str, body: bytes) -> bytes:
    return _head(route, f"Content-Length: {len(body)}") + body


def _json(value: object) -> bytes:
    return json.dumps(value).encode()


def _resp(*parts: bytes) -> bytes:
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(it), it) for it in parts)


def _pack(value: object) -> bytes:
    """Encodes MessagePack's uint 32, str 8, array 16 and map 16."""
    match value:
        case int():
            return struct.pack("!BI", 0xCE, value)
        case str():
            return struct.pack("!BB", 0xD9, len(value.encode())) + value.encode()
        case list():
            return struct.pack("!BH", 0xDC, len(value)) + b"".join(map(_pack, value))
        case dict():
            fields = (_pack(key) + _pack(it) for key, it in value.items())
            return struct.pack("!BH", 0xDE, len(value)) + b"".join(fields)
    raise TypeError(f"cannot encode {value!r}")
