"""Reports to a hook and presence states, by the number of rooms, and what they cost a connect."""

import json
import socket
import time
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import ClassVar

from ..figures import at
from ..fleet import Fleet
from ..load import Invalid, Options
from ..memory.client import ACK, ACK_ID, CONNECT, EVENT, PING, PONG
from ..memory.transports import encode_frame
from ..model import Bar, Figure, Scenario, entries, entry
from ..paths import PREVIOUS
from ..poller import Poller, Reader, dial
from ..servers.cluster import TidingsPair
from ..servers.tokens import TokenTidings
from ..session import Session
from ..usage import Usage, measure_usage
from ..wire import UPGRADE, read_head, split_frame

ACTORS = 100
NEW_ROOMS_PER_ACTOR = 10
STATE_ROUNDS = 10
CONNECTS = 5_000
ROWS = ("changes", "connect")

REPORT_CPU = Figure("CPU µs per report", at("report", "cpu_us"), 0, drawn=True)
STATE_CPU = Figure("CPU µs per state", at("state", "cpu_us"), 0, drawn=True)
CONNECT_CPU = Figure("CPU µs per connect", at("cpu_us"), 1, drawn=True)
FIGURES = (
    REPORT_CPU,
    STATE_CPU,
    Figure("ms until the hook has all joins", at("join_ms"), 0),
    Figure("ms per round of states", at("state_ms"), 0),
)

SETTINGS = """
[[hooks]]
url = "http://127.0.0.1:{port}"
events = ["room-occupied:doc", "room-empty:doc", "user-joined:doc", "user-left:doc"]
secret = "a secret that is only for measuring"
[channels.doc]
rooms = ["doc:{{id}}"]
class = "live"
open = true
presence = true
presence_state = true
"""
PLAIN_CHANNEL = '[channels.bench]\nrooms = ["bench"]\nclass = "live"\n'


class _Hook(BaseHTTPRequestHandler):
    """Counts reports."""

    protocol_version = "HTTP/1.1"
    counts: ClassVar[list[int]] = []

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.counts.append(body.count(b'"event":'))
        self.wfile.write(b"HTTP/1.1 204 No Content\r\n\r\n")


class _HookServer(ThreadingHTTPServer):
    # A node opens up to 32 connections at once.
    request_queue_size = 128


class _Members:
    """Users with one WebSocket each, spread over the nodes."""

    def __init__(self, addresses: list[str], count: int):
        self.poller = Poller(lambda: f"{self._pending} replies, {sum(_Hook.counts)} reports")
        self._sockets = [dial(addresses[user % len(addresses)]) for user in range(count)]
        self._pending = count
        # What each user's next event of states must contain.
        self._awaited: dict[int, bytes] = {}
        for user, tcp in enumerate(self._sockets):
            self.poller.register(tcp, self._run(tcp, user))
        self.wait()

    def send(self, user: int, event: str, argument: object) -> None:
        self._pending += 1
        packet = EVENT + ACK_ID + json.dumps([event, argument]).encode()
        self._sockets[user].sendall(encode_frame(packet))

    def set_state(self, user: int, room: str, state: str) -> None:
        self._awaited[user] = json.dumps(state).encode()
        self.send(user, "presence:set", {"room": room, "state": state})

    def wait(self, reports: int = 0) -> None:
        """Waits for all replies, the echoes of all states, and this many reports in all."""
        self.poller.poll_until(
            lambda: not self._pending and not self._awaited and sum(_Hook.counts) >= reports
        )

    def _run(self, tcp: socket.socket, user: int) -> Reader:
        tcp.sendall(UPGRADE)
        _, buffer = yield from read_head(b"101")
        while True:
            while (frame := split_frame(buffer)) is None:
                buffer += yield
            packet, buffer = frame
            if packet.startswith(b"0"):
                tcp.sendall(encode_frame(CONNECT + b'{"userId":"user-%d"}' % user))
            elif packet.startswith(CONNECT) or (packet.startswith(ACK) and b'"ok":true' in packet):
                self._pending -= 1
            elif packet == PING:
                tcp.sendall(encode_frame(PONG))
            elif not packet.startswith(EVENT):
                raise Invalid(f"user {user} received {packet!r}")
            elif user in self._awaited and self._awaited[user] in packet:
                del self._awaited[user]


class _Plain(TokenTidings):
    name = "tidings"
    config = PLAIN_CHANNEL

    def _environment(self) -> dict[str, str]:
        return super()._environment() | {"TIDINGS_AUTH__MODE": "session"}


class _Previous(_Plain):
    name = "tidings, previous"
    program = Path(PREVIOUS or "")


def suite(session: Session) -> None:
    """Runs three nodes for the changes, and one for the connects."""
    scale = 10 if session.quick else 1
    with _HookServer(("127.0.0.1", 0), _Hook) as hook:
        Thread(target=hook.serve_forever, daemon=True).start()
        settings = SETTINGS.format(port=hook.server_port)
        if session.includes("changes"):
            session.measure(_changes(settings, scale))
        if session.includes("connect"):
            session.measure(_connects(settings, scale))
        hook.shutdown()


def _changes(settings: str, scale: int) -> Scenario:
    class Trio(TidingsPair):
        count = 3
        more = settings

    few, many, crowd = "100 rooms", f"{10_000 // scale:,} rooms", 500 // scale
    rows = (
        entry(Trio, few, rooms=100, residents=100, new=NEW_ROOMS_PER_ACTOR),
        entry(Trio, many, rooms=10_000 // scale, residents=100, new=NEW_ROOMS_PER_ACTOR),
        entry(Trio, f"a room of {crowd}", rooms=1, residents=crowd, new=0),
    )
    bars = tuple(
        Bar(f"{figure.title} with {many}, of {few}", figure, 1.5, few, entry=many)
        for figure in (REPORT_CPU, STATE_CPU)
    )
    title = f"{ACTORS} users join, set states and leave, on three nodes"
    return Scenario(title, _measure_changes, rows, FIGURES, bars)


def _measure_changes(cluster: TidingsPair, options: Options) -> dict[str, object]:
    rooms, residents, new = options["rooms"], options["residents"], options["new"]
    _Hook.counts.clear()
    members = _Members([node.target for node in cluster.members], residents + ACTORS)
    with closing(members.poller):
        reports = rooms + max(rooms, residents)
        for first in range(0, max(rooms, residents), residents):
            for user in range(residents):
                room = (first + user) % rooms
                members.send(user, "subscribe:doc", {"id": str(room)})
            members.wait()
            for user in range(residents):
                argument = {"room": f"doc:{(first + user) % rooms}", "state": 0}
                members.send(user, "presence:set", argument)
        members.wait(reports)
        # The other nodes have yet to ask about the last reports.
        settled_at = time.monotonic() + 1
        members.poller.poll_until(lambda: time.monotonic() > settled_at)

        actors = range(residents, residents + ACTORS)
        ids = {it: [str(it % rooms), *(f"{it}-{n}" for n in range(new))] for it in actors}
        per_phase = ACTORS * (1 + 2 * new)

        def change_rooms(event: str, expected: int) -> None:
            for user in actors:
                members.send(user, event, {"ids": ids[user]})
            members.wait(expected)

        with measure_usage(cluster.pids, False) as joins:
            change_rooms("subscribe:doc", reports + per_phase)
        with measure_usage(cluster.pids, False) as states:
            for number in range(STATE_ROUNDS):
                for user in actors:
                    members.set_state(user, f"doc:{ids[user][0]}", f"{user}-{number}")
                members.wait()
        with measure_usage(cluster.pids, False) as leaves:
            change_rooms("unsubscribe:doc", reports + 2 * per_phase)
        if sum(_Hook.counts) != reports + 2 * per_phase:
            losses = sum(node.read_log().count("a peer is down") for node in cluster.members)
            raise Invalid(f"reports were repeated, and nodes lost a peer {losses} times")
    return {
        "report": {"cpu_us": (_cpu_us(joins) + _cpu_us(leaves)) / (2 * per_phase)},
        "state": {"cpu_us": _cpu_us(states) / (ACTORS * STATE_ROUNDS)},
        "join_ms": joins.seconds * 1e3,
        "state_ms": states.seconds * 1e3 / STATE_ROUNDS,
    }


def _connects(settings: str, scale: int) -> Scenario:
    class Beside(_Plain):
        name = "tidings, both features in another channel"
        config = settings + PLAIN_CHANNEL

    clients = CONNECTS // scale
    bars = [Bar("connect beside both features", CONNECT_CPU, 1.1, _Plain.name, entry=Beside.name)]
    if PREVIOUS:
        bars.append(Bar("connect, of the previous build's", CONNECT_CPU, 1.1, _Previous.name))
    rows = entries(_Plain, Beside, *([_Previous] if PREVIOUS else []))
    title = f"{clients:,} clients connect, and subscribe to a plain channel"
    return Scenario(title, _measure_connects, rows, (CONNECT_CPU,), tuple(bars), {"clients": clients})


def _measure_connects(node: _Plain, options: Options) -> dict[str, object]:
    with closing(Fleet([node.target], options["clients"], "bench")) as fleet:
        with measure_usage([node.pid], False) as usage:
            fleet.connect()
        return {"cpu_us": _cpu_us(usage) / options["clients"]}


def _cpu_us(usage: Usage) -> float:
    return sum(usage.cpu_seconds_by_pid.values()) * 1e6
