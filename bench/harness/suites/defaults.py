"""The cost of recoverable channels, which are the default, beside live ones.

Memory is the growth of PSS, summed over all nodes, per client that has logged in with an HS256
token and subscribed to `trades`. In the fan-out, each client is in a shared room and in its own.
Idle CPU is that of the control thread, while ten events per second keep the history awake.
"""

import asyncio
import time
from contextlib import closing
from itertools import count
from typing import Any

from .. import load, machine
from ..figures import CPU_PER_DELIVERY, FANOUT, at
from ..fleet import Fleet
from ..memory.net import fetch
from ..model import Bar, Figure, Scenario, entries
from ..pace import Pace
from ..servers.defaults import DefaultNode, LargeHistoryNode, LiveNode, ThreeNodes
from ..servers.tidings import HEADERS, Tidings
from ..session import Session
from ..usage import read_thread_cpu_seconds

IDLE_CLIENTS = 10_000
FANOUT_CLIENTS = 1_000
EMITS_PER_SECOND = 50
IDLE_CPU_CLIENTS = 16_000
IDLE_EMITS_PER_SECOND = 10
STARTUP_S = 1
SETTLE_S = 5
MEMORY_ROWS = {"live": LiveNode, "node": DefaultNode, "cluster": ThreeNodes}
ROWS = (*MEMORY_ROWS, "fanout", "idle")
PER_CLIENT = Figure("KiB per subscribed client", at("kib_per_client"), drawn=True)


class LiveRooms(Tidings):
    """A node with one channel, which joins a shared room and the user's own."""

    name = "live rooms"
    config = '[channels.bench]\nrooms = ["bench", "own:{user}"]\nclass = "live"\n'
    watchlist = ""


class RecoverableRooms(LiveRooms):
    """The same channel with recovery."""

    name = "recoverable rooms"
    config = LiveRooms.config.replace('"live"', '"recoverable"')


def suite(session: Session) -> None:
    """Measures memory per client, CPU time per delivery, and the CPU time of idle clients."""
    session.measure(_memory([nodes for row, nodes in MEMORY_ROWS.items() if session.includes(row)]))
    if session.includes("fanout"):
        session.measure(_fanout(session.seconds))
    if session.includes("idle"):
        session.measure(_idle_cpu(session.seconds))


def _memory(topologies: list[type[DefaultNode]]) -> Scenario:
    return Scenario(
        f"{IDLE_CLIENTS:,} idle clients, subscribed to `trades`",
        _measure_memory,
        entries(*topologies),
        (PER_CLIENT, Figure("empty MiB", at("empty_kib", scale=1 / 1024), 1)),
        (
            Bar("KiB per client, default channels", PER_CLIENT, 6, entry=DefaultNode.name),
            Bar("KiB per client, default channels, 3 nodes", PER_CLIENT, 10, entry=ThreeNodes.name),
        ),
    )


def _fanout(seconds: float) -> Scenario:
    title = "CPU per delivery in a recoverable room, relative to a live room"
    return Scenario(
        f"{FANOUT_CLIENTS:,} clients in one room and in their own, {EMITS_PER_SECOND} emits/s",
        _measure_fanout,
        entries(LiveRooms, RecoverableRooms),
        (*FANOUT, Figure("bytes per delivery", at("bytes_per_delivery"), 0)),
        (Bar(title, CPU_PER_DELIVERY, 1.25, LiveRooms.name, entry=RecoverableRooms.name),),
        {"clients": FANOUT_CLIENTS, "rate": EMITS_PER_SECOND, "seconds": seconds},
    )


def _idle_cpu(seconds: float) -> Scenario:
    title = f"CPU of the control thread with {IDLE_CPU_CLIENTS:,} idle clients"
    ratio = Figure("with clients / empty", lambda it: it["idle_ms"] / it["empty_ms"], drawn=True)
    return Scenario(
        title,
        _measure_idle_cpu,
        entries(LargeHistoryNode),
        (ratio, Figure("ms/s, empty", at("empty_ms")), Figure("ms/s with clients", at("idle_ms"))),
        (Bar(f"{title}, relative to none", ratio, 1.25, entry=LargeHistoryNode.name),),
        {"seconds": seconds},
    )


def _measure_idle_cpu(node: DefaultNode, options: load.Options) -> dict[str, float]:
    time.sleep(STARTUP_S)
    with closing(Fleet([node.target], IDLE_CPU_CLIENTS, "trades")) as fleet:
        empty_ms = _sample_control_thread(node.members[0], fleet, options["seconds"])
        fleet.connect()
        fleet.poll_for(STARTUP_S)
        idle_ms = _sample_control_thread(node.members[0], fleet, options["seconds"])
    return {"empty_ms": empty_ms, "idle_ms": idle_ms}


def _sample_control_thread(node: Tidings, fleet: Fleet, seconds: float) -> float:
    """Returns milliseconds of CPU time per second."""
    rooms = count()

    def emit() -> bool:
        body = f'{{"room":"trades:absent-{next(rooms)}","event":"notice"}}'
        api.request("POST", "/api/v1/emit", body, HEADERS)
        response = api.getresponse()
        if b'"kept":true' not in (result := response.read()):
            raise load.Invalid(f"failed to emit: {response.status} {result.decode()}")
        return True

    before, started_at = read_thread_cpu_seconds(node.pid, "control"), time.monotonic()
    with closing(node.api()) as api, Pace(emit, IDLE_EMITS_PER_SECOND):
        fleet.poll_for(seconds)
    after = read_thread_cpu_seconds(node.pid, "control")
    used = sum(total - before.get(thread, 0) for thread, total in after.items())
    return 1000 * used / (time.monotonic() - started_at)


def _measure_memory(nodes: DefaultNode, _: load.Options) -> dict[str, float]:
    def resident_kib() -> float:
        return sum(machine.proportional_kib(node.pid) for node in nodes.members)

    time.sleep(STARTUP_S)
    empty = resident_kib()
    with closing(Fleet([node.target for node in nodes.members], IDLE_CLIENTS, "trades")) as fleet:
        fleet.connect()
        fleet.poll_for(SETTLE_S)
        return {"empty_kib": empty, "kib_per_client": (resident_kib() - empty) / IDLE_CLIENTS}


def _measure_fanout(node: Tidings, options: load.Options) -> dict[str, Any]:
    # An earlier event in each user's room makes the clients' positions differ.
    emits = (f'{{"room":"own:user-{user}","event":"notice"}}' for user in range(FANOUT_CLIENTS))
    body = f"[{','.join(emits)}]".encode()
    response = asyncio.run(fetch(node.private, "POST", "/api/v1/emit/batch", HEADERS, body))
    if response.status != 202 or b'"error"' in response.body:
        raise load.Invalid(f"failed to emit: {response.status} {response.body.decode()}")
    return load.fanout(node, {"auth": '{"userId":"user-{n}"}', **options})
