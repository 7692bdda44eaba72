"""The cost of an operation as nodes are added, if every node has the same load.

`steady` sends single operations at a moderate rate, and `bursts` sends equal batches. Every event
must reach its user exactly once, and no slot may fail over and no barrier time out.

Capacity is one node's CPU time per operation divided by the busiest node's. That is an estimate,
since all nodes share the machine's cores. Unconnected nodes, each of which serves only its own
users, show what the sharing costs.
"""

from collections.abc import Mapping
from contextlib import closing
from dataclasses import replace

from ..figures import at
from ..load import Options
from ..model import Bar, Figure, Scenario, entries
from ..result import Result, spread
from ..scale import bursts, steady
from ..scale.bursts import BATCH, CONNECT, LARGE_BATCH, LIVE_EMIT, RECOVERABLE_EMIT
from ..scale.driver import Driver
from ..scale.meter import Cost, Meter
from ..scale.nodes import Nodes, Three, Twelve, Two, Unconnected
from ..session import Session

TOPOLOGIES = {"1": Nodes, "2": Two, "3": Three, "12": Twelve, "unconnected": Unconnected}
STEADY, BURSTS = "steady", "bursts"
ROWS = (*TOPOLOGIES, STEADY, BURSTS)

# Targets for twelve nodes. The first is relative to three.
MAX_CPU_RATIO = 1.5
MAX_PACKETS_PER_CONNECT = 30
MAX_BYTES_PER_RECOVERABLE_EMIT = 950

CPU = Figure("CPU µs, all nodes", at("cpu_us"), 1, drawn=True)
BUSIEST = Figure("busiest node", at("busiest_cpu_us"), 1)
PACKETS = Figure("UDP packets", at("udp_packets"), drawn=True)
BYTES = Figure("UDP bytes", at("udp_bytes"), 0, drawn=True)
COSTS = (
    CPU,
    BUSIEST,
    Figure("control threads", at("control_cpu_us"), 1),
    PACKETS,
    BYTES,
    Figure("wake-ups", at("wake_ups")),
)
# A table has a column for those of these that were measured.
EXTRAS = (
    Figure("system calls", at("syscalls")),
    Figure("subscribe p50 ms", at("subscribe_p50_ms")),
    Figure("subscribe p99 ms", at("subscribe_p99_ms")),
    Figure("login p50 ms", at("login_p50_ms")),
    Figure("login p99 ms", at("login_p99_ms")),
    Figure("sent late, p99 ms", at("late_p99_ms")),
)


def suite(session: Session) -> None:
    """Runs all operations on each topology, and reports each operation in a table of its own."""
    divisor = 10 if session.quick else 1
    titles = {
        STEADY: [steady.title(name) for name in steady.RATES],
        BURSTS: [bursts.title(name, batch, divisor) for name, batch in bursts.OPERATIONS],
    }
    loads = session.select({load: load for load in titles})
    operations = [title for load in loads for title in titles[load]]
    options = {"loads": loads, "divisor": divisor, "seconds": session.seconds, "syscalls": session.count_syscalls}
    progress = tuple(Figure(f"µs per {title}", at(title, "cpu_us"), 0) for title in operations)
    topologies = entries(*session.select(TOPOLOGIES))
    run = session.run_rounds(Scenario("all nodes", _run, topologies, progress, options=options))
    if not run.reports:
        return
    results = {title: _extract(run, title, _targets(divisor)) for title in operations}
    session.results += results.values()
    if Nodes.name in run.reports and len(run.reports) > 1:
        session.summaries.append(_capacity_table(results, list(run.reports)[1:]))


def _run(nodes: Nodes, options: Options) -> dict[str, Cost]:
    costs: dict[str, Cost] = {}
    with closing(Driver(nodes)) as driver, nodes.undisturbed():
        meter = Meter(nodes, driver, options["syscalls"])
        if STEADY in options["loads"]:
            costs |= steady.Steady(nodes, driver, meter, options["seconds"] / options["divisor"]).run()
        if BURSTS in options["loads"]:
            costs |= bursts.Bursts(nodes, driver, meter, options["divisor"]).run()
    return costs


def _targets(divisor: int) -> list[tuple[str, Bar]]:
    """Returns each target with the title of its operation."""
    cpu = Bar("CPU of 12 nodes relative to 3", CPU, MAX_CPU_RATIO, against=Three.name, entry=Twelve.name)
    packets = Bar("UDP packets of 12 nodes", PACKETS, MAX_PACKETS_PER_CONNECT, entry=Twelve.name)
    traffic = Bar("UDP bytes of 12 nodes", BYTES, MAX_BYTES_PER_RECOVERABLE_EMIT, entry=Twelve.name)
    return [
        (steady.title(CONNECT), packets),
        (bursts.title(CONNECT, BATCH, divisor), cpu),
        (bursts.title(LIVE_EMIT, LARGE_BATCH, divisor), cpu),
        (bursts.title(RECOVERABLE_EMIT, LARGE_BATCH, divisor), cpu),
        (bursts.title(RECOVERABLE_EMIT, BATCH, divisor), traffic),
    ]


def _extract(run: Result, title: str, targets: list[tuple[str, Bar]]) -> Result:
    # A failed round has its reason in place of the operations.
    reports = {
        name: [{"entry": name, **report.get(title, report)} for report in rounds]
        for name, rounds in run.reports.items()
    }
    result = Result(run.scenario, reports)
    extras = (figure for figure in EXTRAS if any(result.values(figure, name) for name in reports))
    bars = tuple(replace(bar, title=f"{bar.title}: {title}") for operation, bar in targets if operation == title)
    return Result(replace(run.scenario, title=f"per {title}", figures=(*COSTS, *extras), bars=bars), reports)


def _capacity_table(results: Mapping[str, Result], names: list[str]) -> list[list[str]]:
    rows = [["capacity, one node = 1; batches and rates are per node", *names]]
    for title, result in results.items():
        rows.append([title, *(spread(result.ratios(BUSIEST, Nodes.name, name), 1) for name in names)])
    return rows
