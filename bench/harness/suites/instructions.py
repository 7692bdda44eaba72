"""Instructions and allocations per operation on one node, periodic work included.

Clients log in with HS256 tokens and subscribe to `trades`. Emits go to 500 of them in turn, through
the stream route. The program must be fully optimised and have its symbols.
"""

import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from statistics import median
from typing import Any

from .. import callgrind
from ..figures import at
from ..fleet import Fleet
from ..load import FIXED_EVENT, Invalid, Options
from ..model import Bar, Figure, Runner, Scenario, entries
from ..result import Result, spread
from ..servers.profiled import LiveProfiledNode, ProfiledNode, SmallProfiledNode
from ..session import Session

USERS = 500
WARM_UP_EMITS, EMITS = 2_000, 4_000
FILLING_EMITS, FULL_HISTORY_EMITS = 30_000, 8_000
# Writes that follow the last delivery are part of the work.
TAIL_S = 0.25
DISCONNECT_S = 2.5
MIN_TASK_SHARE = 0.01
INSTRUCTIONS = Figure("instructions", at("instructions"), 0, drawn=True)
ALLOCATIONS = Figure("allocations", at("allocations"), 1, drawn=True)
FIGURES = (INSTRUCTIONS, ALLOCATIONS)


@dataclass(frozen=True)
class Operation:
    """A row of the table."""

    title: str
    runner: Runner
    targets: dict[Figure, int]
    server: type[ProfiledNode] = ProfiledNode


def suite(session: Session) -> None:
    """Measures each operation on a new node."""
    table = [["one node, per operation", "instructions", "target", "allocations", "target"]]
    session.summaries.append(table)
    for operation in session.select(ROWS):
        result = session.measure(_scenario(operation))
        if not result.reports:
            continue
        row = [operation.title]
        for figure in FIGURES:
            target = operation.targets.get(figure)
            row.append(spread(result.values(figure, ProfiledNode.name), figure.digits))
            row.append(f"{target:,}" if target else "")
        table.append(row)
        session.summaries.append(_task_table(result))


def _scenario(operation: Operation) -> Scenario:
    bars = tuple(
        Bar(f"{operation.title}: {figure.title}", figure, target, entry=ProfiledNode.name)
        for figure, target in operation.targets.items()
    )
    figures = (*FIGURES, Figure("seconds", at("seconds"), 1))
    return Scenario(operation.title, operation.runner, entries(operation.server), figures, bars)


def _task_table(result: Result) -> list[list[str]]:
    rounds = [it["tasks"] for it in result.reports[ProfiledNode.name] if "tasks" in it]
    costs = {task: median(it.get(task, 0) for it in rounds) for task in set().union(*rounds)}
    total = sum(costs.values())
    rows = [
        [f"`{task}`", f"{cost:,.0f}", f"{cost / total:.0%}"]
        for task, cost in sorted(costs.items(), key=lambda it: -it[1])
        if cost >= MIN_TASK_SHARE * total
    ]
    return [[f"{result.scenario.title}, by task", "instructions", "share"], *rows]


def _measure_emits(room_prefix: str, node: ProfiledNode, _: Options) -> dict[str, Any]:
    # Half of the clients stay idle, so that periodic work for them counts.
    with closing(Fleet([node.target], 2 * USERS, "trades")) as fleet:
        fleet.connect()
        _emit(node, fleet, "trades", WARM_UP_EMITS, users=2 * USERS)
        return _profile(node, partial(_emit, node, fleet, room_prefix, EMITS), EMITS)


def _measure_full_history(node: ProfiledNode, _: Options) -> dict[str, Any]:
    with closing(Fleet([node.target], 2 * USERS, "trades")) as fleet:
        fleet.connect()
        _emit(node, fleet, "trades", FILLING_EMITS)
        if not node.has_evicted():
            raise Invalid(f"the history is not full after {FILLING_EMITS:,} events")
        work = partial(_emit, node, fleet, "trades", FULL_HISTORY_EMITS)
        return _profile(node, work, FULL_HISTORY_EMITS)


def _measure_connects(node: ProfiledNode, _: Options) -> dict[str, Any]:
    def connect(first_user: int) -> dict[str, Any]:
        with closing(Fleet([node.target], USERS, "trades", first_user)) as fleet:
            return _profile(node, fleet.connect, USERS)

    # The first clients only warm up the node and valgrind.
    connect(0)
    time.sleep(DISCONNECT_S)
    return connect(USERS)


def _emit(node: ProfiledNode, fleet: Fleet, prefix: str, count: int, users: int = USERS) -> None:
    emits = [
        f'{{"room":"{prefix}:user-{number % users}","event":"trade:","data":{FIXED_EVENT}}}'
        for number in range(count)
    ]
    fleet.stream(node.members[0].private, emits)


def _profile(node: ProfiledNode, work: Callable[[], None], operations: int) -> dict[str, Any]:
    with callgrind.record(node.pid, node.folder) as profile:
        started_at = time.monotonic()
        work()
        time.sleep(TAIL_S)
        seconds = time.monotonic() - started_at
    return {
        "instructions": profile.instructions_by_task.total() / operations,
        "allocations": profile.allocations / operations,
        "tasks": {task: cost / operations for task, cost in profile.instructions_by_task.items()},
        "seconds": seconds,
    }


ROWS = {
    "live": Operation(
        "live emit to a user",
        partial(_measure_emits, "user"),
        {INSTRUCTIONS: 20_000},
        LiveProfiledNode,
    ),
    "recoverable": Operation(
        "recoverable emit",
        partial(_measure_emits, "trades"),
        {INSTRUCTIONS: 44_000, ALLOCATIONS: 45},
    ),
    "full": Operation(
        "recoverable emit with a full history",
        _measure_full_history,
        {INSTRUCTIONS: 57_000},
        SmallProfiledNode,
    ),
    "connect": Operation("connect and subscribe", _measure_connects, {INSTRUCTIONS: 220_000}),
}
