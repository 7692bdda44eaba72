"""A new node joins a cluster that holds many sessions, while emits go on."""

import json
import subprocess
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from itertools import count
from typing import Any

from ..backup import Sessions
from ..figures import at
from ..load import Invalid
from ..model import Bar, Entry, Figure, Scenario
from ..pace import Pace
from ..paths import TIDINGS
from ..servers.cluster import member_config
from ..servers.stored import StoredTidings
from ..servers.tidings import HEADERS
from ..session import Session

MIB = 1 / 2**20
SESSIONS, QUICK_SESSIONS = 1_000_000, 100_000
DAY_S = 24 * 60 * 60
EMITS_PER_S = 50
ROOMS = 100
# Memory is read this long after a node is ready.
SETTLE_S = 2
MAX_JOIN_S = 30
MAX_MEMORY_RATIO = 1.5


def suite(session: Session) -> None:
    """Measures the time and memory of a join, and the latency of emits meanwhile."""
    sessions = QUICK_SESSIONS if session.quick else SESSIONS
    name = f"{sessions:,} sessions"
    seconds = Figure("seconds until ready", at("seconds"), 1, drawn=True)
    ratio = Figure("peak memory, join / start", at("ratio"), drawn=True)
    figures = (
        seconds,
        ratio,
        Figure("peak MiB, join", at("join_peak", scale=MIB), 1),
        Figure("peak MiB, start", at("start_peak", scale=MIB), 1),
        Figure("emit p99 ms", at("emit", "p99", scale=1e-3), 1),
        Figure("emit worst ms", at("emit", "worst", scale=1e-3), 1),
        Figure("emits rejected", at("emit", "refused"), 0),
    )
    session.measure(
        Scenario(
            f"a third node joins, beside {EMITS_PER_S} recoverable emits/s",
            _run,
            (Entry(StoredTidings, name, {"sessions": sessions}),),
            figures,
            (
                Bar("seconds until a new node is ready", seconds, MAX_JOIN_S, entry=name),
                Bar("its memory, to that of a normal start", ratio, MAX_MEMORY_RATIO, entry=name),
            ),
        )
    )


def _run(first: StoredTidings, options: Mapping[str, Any]) -> dict[str, Any]:
    sessions = Sessions(options["sessions"], over_s=DAY_S)
    key = first.folder / "cluster.key"
    subprocess.run([TIDINGS, "cluster", "key", key], check=True, stdout=subprocess.DEVNULL)
    with ExitStack() as stack:
        second, new = (
            stack.enter_context(StoredTidings(first.setup, first.supplies)) for _ in range(2)
        )
        first.config += member_config("first", key, []) + "size = 1\n"
        first.fill(sessions)
        # The first start after a restore has more to do than others.
        first.begin()
        first.end()
        first.begin()
        start_peak = _peak_bytes(first)
        seeds = [json.loads((first.data / "listening.json").read_text())["cluster"]]
        second.config += member_config("second", key, seeds)
        second.begin()
        new.config += member_config("new", key, seeds)
        with Pace(_emitter(first), EMITS_PER_S) as emits:
            seconds = new.begin() / 1000
        pulled = _metric(new, "tidings_cluster_state_pulled_rows_total")
        if pulled < sessions.count:
            raise Invalid(f"the node was ready with {pulled:.0f} of {sessions.count} sessions")
        join_peak = _peak_bytes(new)
    return {
        "seconds": seconds,
        "ratio": join_peak / start_peak,
        "join_peak": join_peak,
        "start_peak": start_peak,
        "emit": emits.report(),
    }


def _peak_bytes(node: StoredTidings) -> int:
    time.sleep(SETTLE_S)
    return int(node.memory_kib()["peak"]) * 1024


def _metric(node: StoredTidings, name: str) -> float:
    lines = node.call("GET", "/metrics")[1].decode().splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith(f"{name} "))


def _emitter(node: StoredTidings) -> Callable[[], bool]:
    """Returns a function that emits one recoverable event and reports whether it was accepted."""
    connection, numbers = node.api(), count()

    def emit() -> bool:
        event = {"room": f"trades:user-{next(numbers) % ROOMS}", "event": "trade:executed"}
        connection.request("POST", "/api/v1/emit", json.dumps(event), HEADERS)
        response = connection.getresponse()
        response.read()
        return bool(response.status == 202)

    return emit
