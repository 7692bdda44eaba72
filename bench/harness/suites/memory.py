"""A node's memory under a large broadcast, a long history, churn and overload.

Nodes have HS256 tokens, recoverable channels and no connection limit per address. Other settings
are the defaults, unless a row names them. Clients and emits are spread evenly over the nodes, and
each client is in a shared room and in its own. "Counted" is the sum of `tidings_memory_bytes`.
With `TIDINGS_PROGRAM` and `--no-build`, the suite needs only Python and OpenSSL.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any

from ..figures import at
from ..load import Invalid
from ..memory import broadcast, churn, history, overload
from ..memory.net import CONNECTION_ERRORS
from ..memory.transports import Polling, WebSocket
from ..model import Bar, Entry, Figure, Runner, Scenario, entries, entry
from ..servers.memory import MIB, Deployment, deployment
from ..session import Session

NODE_COUNTS = (1, 3)
QUICK_DIVISOR = 10
CAP_MIB, QUICK_CAP_MIB = 512, 128
RUN_TIMEOUT_S = 900
DEFLATE = {"TIDINGS_ENGINE__PER_MESSAGE_DEFLATE": "true"}
LONG_HISTORY = {"TIDINGS_RECOVERY__WINDOW": "24h", "TIDINGS_RECOVERY__MEMORY": "2GiB"}


def suite(session: Session) -> None:
    """Measures the selected rows on the selected numbers of nodes."""
    for row in session.rows or ROWS:
        session.measure(ROWS[row](session.node_counts or NODE_COUNTS, session.quick))


def _broadcast(counts: Sequence[int], quick: bool) -> Scenario:
    clients = _scale(4_000, quick)
    plain = entries(*map(deployment, counts))
    variants = (
        entry(deployment(1, "TLS", tls=True)),
        entry(deployment(1, "deflate", DEFLATE), transport=partial(WebSocket, deflate=True)),
        entry(deployment(1, "polling"), transport=Polling),
    )
    growth = _mib("peak growth MiB", "growth", drawn=True)
    return Scenario(
        f"300 kB to {clients:,} clients in a recoverable room",
        async_runner(broadcast.measure, clients=clients),
        plain + (variants if 1 in counts else ()),
        (growth, _mib("resident MiB before", "before"), _count("clients reached", "received")),
        _bars("broadcast", plain, {growth: 32}),
    )


def _history(counts: Sequence[int], quick: bool) -> Scenario:
    events = _scale(1_000_000, quick)
    servers = entries(*(deployment(count, settings=LONG_HISTORY) for count in counts))
    limits = {
        _mib("resident MiB", "filled", "resident", drawn=True): 500,
        Figure("resident / counted", at("filled", "ratio"), drawn=True): 1.25,
        _mib("resident MiB after a restart", "restarted", "resident", drawn=True): 500,
        Figure("resident / counted after a restart", at("restarted", "ratio")): 1.25,
    }
    details = (_mib("counted MiB", "filled", "counted"), _mib("history MiB", "filled", "history"))
    return Scenario(
        f"{events:,} retained events of 200 bytes",
        async_runner(history.measure, events=events),
        servers,
        (*limits, *details),
        _bars("history", servers, limits),
    )


def _churn(counts: Sequence[int], quick: bool) -> Scenario:
    rooms, users = _scale(100_000, quick), _scale(10_000, quick)
    servers = entries(*map(deployment, counts))
    limits = {
        Figure("resident, tenth / third batch", at("growth", "resident"), drawn=True): 1.1,
        Figure("disk, tenth / third batch", at("growth", "disk"), drawn=True): 1.1,
    }
    details = (
        _mib("resident MiB, third", "third", "resident"),
        _mib("resident MiB, tenth", "last", "resident"),
        _mib("disk MiB, third", "third", "disk"),
        _mib("disk MiB, tenth", "last", "disk"),
    )
    return Scenario(
        f"ten batches of {rooms:,} new rooms and {users:,} new users who close their tabs",
        async_runner(churn.measure, rooms=rooms, users=users),
        servers,
        (*limits, *details),
        _bars("churn", servers, limits),
    )


def _overload(counts: Sequence[int], quick: bool) -> Scenario:
    clients, stalled = _scale(5_000, quick), _scale(2_000, quick)
    cap_mib = QUICK_CAP_MIB if quick else CAP_MIB
    servers = entries(*(deployment(count, cap_bytes=cap_mib * MIB) for count in counts))
    limits = {
        _count("aborts", "aborts"): 0,
        _count("silent losses", "lost"): 0,
        _count("duplicated or reordered", "misdelivered"): 0,
        Figure("seconds until normal", at("seconds"), 1, drawn=True): 60,
    }
    details = (
        _count("recovered: false, readers", "unrecovered_readers"),
        _count("recovered: false, stalled", "unrecovered_stalled"),
        _count("clients shed", "shed"),
        _count("reader disconnects", "reader_disconnects"),
        _count("emits rejected", "rejected"),
        _mib("MiB for stalled clients, per node", "flooded_per_node"),
    )
    return Scenario(
        f"{clients:,} clients of which {stalled:,} stall, under a cap of {cap_mib} MiB",
        async_runner(overload.measure, clients=clients, stalled=stalled),
        servers,
        (_mib("peak MiB", "peak", drawn=True), *limits, *details),
        _bars("overload", servers, limits),
    )


ROWS = {"broadcast": _broadcast, "history": _history, "churn": _churn, "overload": _overload}


def async_runner(measure: Callable[..., Awaitable[dict[str, Any]]], **sizes: object) -> Runner:
    """Returns a runner for a load on asyncio. A connection error invalidates the run."""

    def run(server: Deployment, options: Mapping[str, Any]) -> dict[str, Any]:
        timeout_s = RUN_TIMEOUT_S + options.get("seconds", 0)
        try:
            return asyncio.run(asyncio.wait_for(measure(server, **sizes, **options), timeout_s))
        except (*CONNECTION_ERRORS, ValueError) as error:
            exits = [node.describe_exit() for node in server.members if not node.is_running()]
            raise Invalid("; ".join([repr(error), *exits])) from error

    return run


def _bars(row: str, servers: Sequence[Entry], limits: Mapping[Figure, float]) -> tuple[Bar, ...]:
    return tuple(
        Bar(f"{row}, {server.name}: {figure.title}", figure, limit, entry=server.name)
        for server in servers
        for figure, limit in limits.items()
    )


def _scale(size: int, quick: bool) -> int:
    return size // QUICK_DIVISOR if quick else size


def _mib(title: str, *path: str, drawn: bool = False) -> Figure:
    return Figure(title, at(*path, scale=1 / MIB), 1, drawn)


def _count(title: str, name: str) -> Figure:
    return Figure(title, at(name), 0)
