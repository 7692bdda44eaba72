"""Clients and backends. Each method sends a request at once; `finish` awaits all their results."""

import itertools
import json
import socket
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial

from ..load import EVENT as EVENT_DATA
from ..load import Invalid
from ..memory.client import ACK_ID, CONNECT, EVENT, PING, PONG
from ..memory.transports import encode_frame
from ..poller import POLL_S, TIMEOUT_S, Poller, Reader, dial
from ..servers.tidings import HEADERS
from ..servers.tokens import sign_token
from ..wire import UPGRADE, check_results, encode_head, is_subscribed, read_body, read_head, split_frame
from .nodes import Nodes
from .plan import compare_deliveries

OPEN = b"0"
TRADE = EVENT + b'["trade"'
# The fields of an emit, with `{user}` and `{seq}` to be replaced.
_TRADE = ',"event":"trade","data":' + EVENT_DATA.replace("{now}", "1" * 15)
LIVE = '{"user":"{user}"' + _TRADE + "}"
RECOVERABLE = '{"room":"trades:{user}"' + _TRADE + "}"

Then = Callable[[], None]
OnReply = Callable[[bytes], None]


@dataclass
class Client:
    """A user with one WebSocket."""

    number: int
    # The index of the node that it connects to.
    node: int
    # The payload of its next CONNECT: a token, and what it needs to recover.
    auth: dict[str, str]
    # None while it is offline.
    tcp: socket.socket | None = None
    # The handler of the reply that it awaits.
    on_reply: OnReply | None = None
    # The `seq` of each event that was emitted while it was offline.
    missed: list[int] = field(default_factory=list)

    @property
    def user(self) -> str:
        return name_user(self.number)


class Driver:
    """Sends requests to the nodes, and checks their replies and every delivery."""

    def __init__(self, nodes: Nodes):
        self._nodes = nodes
        self._poller = Poller(self._describe_progress)
        # A token issued later would be ahead of the nodes' clock, once that has been slowed.
        self._started_at = time.time()
        self._users = itertools.count()
        self._seqs = itertools.count()
        self._pending_replies = 0
        # Each event's `seq` and recipient since the last check. Packets are parsed only then.
        self._expected: list[tuple[int, int]] = []
        self._received: list[tuple[bytes, Client]] = []
        # For each node, connections to its API that await no response.
        self._idle_backends: list[list[socket.socket]] = [[] for _ in nodes.members]
        self._on_response: dict[socket.socket, OnReply] = {}

    def create_clients(self, per_node: int) -> list[Client]:
        """Returns new users, offline. They belong to the nodes in turn."""
        count = self._nodes.count
        numbers = itertools.islice(self._users, per_node * count)
        return [Client(it, it % count, {"token": sign_token(name_user(it), self._started_at)}) for it in numbers]

    def open(self, client: Client, then: Then = lambda: None) -> None:
        client.tcp = dial(self._nodes.members[client.node].target)
        self._poller.register(client.tcp, self._run_client(client.tcp, client))
        self._ask(client, UPGRADE, lambda reply: reply.startswith(OPEN), then)

    def log_in(self, client: Client, then: Then = lambda: None) -> None:
        """Logs in. A client that has logged in before must recover, with the events it missed."""

        def is_accepted(reply: bytes) -> bool:
            if not reply.startswith(CONNECT):
                return False
            pid = json.loads(reply.removeprefix(CONNECT))["pid"]
            return bool(client.auth.setdefault("pid", pid) == pid)

        self._expected += ((seq, client.number) for seq in client.missed)
        client.missed.clear()
        self._ask(client, encode_frame(CONNECT + json.dumps(client.auth).encode()), is_accepted, then)

    def subscribe(self, client: Client, channel: str = "trades", then: Then = lambda: None, **params: str) -> None:
        packet = EVENT + ACK_ID + json.dumps([f"subscribe:{channel}", params]).encode()
        self._ask(client, encode_frame(packet), is_subscribed, then)

    def disconnect(self, client: Client) -> None:
        assert client.tcp, "it is online"
        self._poller.reset(client.tcp)
        client.tcp = None

    def emit(self, node: int, template: str, recipient: Client) -> None:
        self.post(node, "emit", self._prepare_emit(template, recipient))

    def emit_batch(self, node: int, template: str, recipients: Sequence[Client]) -> None:
        emits = map(partial(self._prepare_emit, template), recipients)
        self.post(node, "emit/batch", f"[{','.join(emits)}]")

    def post(self, node: int, route: str, body: str, check: OnReply = lambda _: None) -> None:
        """Calls a node's API, on a connection that no other request is using."""
        if not self._idle_backends[node]:
            self._add_backend(node)
        tcp = self._idle_backends[node].pop()
        self._on_response[tcp] = check
        self._pending_replies += 1
        headers = HEADERS | {"Content-Length": str(len(body))}
        tcp.sendall(encode_head(f"POST /api/v1/{route}", headers) + body.encode())

    def finish(self) -> None:
        """Waits until every request has its reply, and every event has arrived."""
        self._poller.poll_until(lambda: not self._pending_replies and len(self._received) >= len(self._expected))

    def poll_until(self, node_time: float) -> None:
        """Handles replies, events and pings until the nodes' clock shows this time."""
        clock = self._nodes.clock
        self._poller.poll(0)
        while (left_s := node_time - clock.now()) > 0:
            self._poller.poll(min(left_s * clock.slowdown, POLL_S))

    def poll_for(self, node_seconds: float) -> None:
        self.poll_until(self._nodes.clock.now() + node_seconds)

    def check_deliveries(self) -> None:
        """Raises `Invalid` unless each event since the last check reached its recipient once."""
        deliveries = []
        for packet, client in self._received:
            _, data, *offset = json.loads(packet.removeprefix(EVENT))
            deliveries.append((data["seq"], client.number))
            if offset:
                client.auth["offset"] = offset[0]
        if difference := compare_deliveries(self._expected, deliveries):
            raise Invalid(difference)
        self._expected, self._received = [], []

    def close(self) -> None:
        self._poller.close()

    def _ask(self, client: Client, request: bytes, is_success: Callable[[bytes], bool], then: Then) -> None:
        def on_reply(reply: bytes) -> None:
            if not is_success(reply):
                raise Invalid(f"{client.user} got an unexpected reply: {reply!r}")
            self._pending_replies -= 1
            client.on_reply = None
            then()

        assert client.tcp, "it is online"
        client.on_reply = on_reply
        self._pending_replies += 1
        client.tcp.sendall(request)

    def _prepare_emit(self, template: str, recipient: Client) -> str:
        seq = next(self._seqs)
        if recipient.tcp:
            self._expected.append((seq, recipient.number))
        else:
            recipient.missed.append(seq)
        return template.replace("{user}", recipient.user).replace("{seq}", str(seq))

    def _add_backend(self, node: int) -> None:
        tcp = dial(self._nodes.members[node].private)
        # A request that overflowed the buffers of a paused node would otherwise block for ever.
        tcp.settimeout(TIMEOUT_S)
        self._poller.register(tcp, self._run_backend(tcp, node))
        self._idle_backends[node].append(tcp)

    def _run_client(self, tcp: socket.socket, client: Client) -> Reader:
        _, buffer = yield from read_head(b"101")
        while True:
            while (frame := split_frame(buffer)) is None:
                buffer += yield
            packet, buffer = frame
            if packet.startswith(TRADE):
                self._received.append((packet, client))
            elif packet == PING:
                tcp.sendall(encode_frame(PONG))
            elif packet.startswith(EVENT):
                pass  # The nodes' own events, such as presence.
            elif client.on_reply:
                client.on_reply(packet)
            else:
                raise Invalid(f"{client.user} received {packet!r}")

    def _run_backend(self, tcp: socket.socket, node: int) -> Reader:
        while True:
            body = yield from read_body()
            check_results(body)
            self._on_response.pop(tcp)(body)
            self._pending_replies -= 1
            self._idle_backends[node].append(tcp)

    def _describe_progress(self) -> str:
        events = f"{len(self._received)} of {len(self._expected)} events"
        return f"{events}, with {self._pending_replies} requests unanswered"


def name_user(number: int) -> str:
    return f"user-{number}"
