"""A chat beside Socket.IO: its capacity, its cost at one load, and the crash of a distant node."""

from dataclasses import replace
from pathlib import Path

from .. import perf
from ..chat import audit, capacity, crash, pair, restarts, steady
from ..chat.workload import USERS, Shape
from ..figures import DELIVERIES, EMITS, LOAD_CORES, P50, P99, at, quantile
from ..model import Bar, Figure, Scenario, entries, entry
from ..paths import PREVIOUS
from ..result import Result
from ..servers.chat import (
    ChatCluster,
    ChatNode,
    DistantChatCluster,
    PairedChatClusters,
    PreviousChatCluster,
    RestartedChatCluster,
    SocketIoChat,
    SocketIoChatProcess,
    TrainingChatCluster,
)
from ..servers.emulated import inherited_settings
from ..session import Session
from .instructions import MIN_TASK_SHARE
from .memory import QUICK_DIVISOR, async_runner
from .network import BACK, RESETS

ROWS = ("capacity", "capacity-alone", "steady", "pair", "crash", "restarts")

CAPACITY = Figure("capacity, × the base load", at("load"), 1, drawn=True)
CPU = Figure("CPU cores", at("server_cores"), 3, drawn=True)
MEMORY = Figure("memory, MiB", at("resident_kib", scale=1 / 1024), 0, drawn=True)
BYTES = Figure("bytes per message", at("message_bytes"), 0)
OFFSET = Figure("characters per offset", at("offset_length"), 0)
FAULTS = Figure("faults", at("faults"), 0)
REJECTED = Figure("rejected emits", at("rejected"), 0)
OFFLINE = Figure("clients still offline", at("offline"), 0)
TYPING = Figure("typing events delivered, %", at("typing_share", scale=100), 1)
PROBES = Figure("failed liveness checks", at("failed_probes"), 0)
STOPS = Figure("failed shutdowns", at("failed_stops"), 0)
CHECKS = (
    Figure("recoveries", at("recoveries"), 0),
    RESETS,
    OFFLINE,
    REJECTED,
    TYPING,
    Figure("typing repeated after a reconnect", at("reconnect_repeats"), 0),
    *(Figure(name.replace("_", " "), at(name), 0) for name in audit.FAULTS),
)


def suite(session: Session) -> None:
    """Measures the selected rows."""
    if settings := inherited_settings():
        session.versions["settings from the environment"] = ", ".join(settings)
    shape = replace(Shape(USERS // QUICK_DIVISOR if session.quick else USERS), **session.chat_shape)
    for row, scenario in _capacities(shape, session.quick).items():
        if session.includes(row):
            session.summaries += _step_tables(session.measure(scenario))
    if session.includes("steady"):
        result = session.measure(_steady(shape, session))
        has_run = ChatCluster.name in result.reports and result.values(CPU, ChatCluster.name)
        if session.profile and has_run:
            session.summaries.append(_task_table(session.profile))
    if "pair" in session.rows:
        session.measure(_pair(shape, session.seconds))
    if session.includes("crash"):
        session.measure(_crash(shape))
    if "restarts" in session.rows:
        session.measure(_restarts(shape, session.seconds, session.out))


def training(seconds: float) -> Scenario:
    """The chat as a load for profile-guided optimisation."""
    return Scenario(
        f"A chat of {USERS:,} users",
        async_runner(steady.measure, shape=Shape()),
        entries(TrainingChatCluster),
        (CPU, DELIVERIES, *CHECKS),
        options={"seconds": seconds, "warms_up": False},
    )


def _capacities(shape: Shape, is_quick: bool) -> dict[str, Scenario]:
    figures = (CAPACITY, Figure("p99 ms", at("p99_us", scale=1e-3), 0), CPU, LOAD_CORES, *CHECKS)
    previous = (PreviousChatCluster,) if PREVIOUS else ()
    runner = async_runner(capacity.measure, shape=shape, is_quick=is_quick)
    ratio = Bar("chat: capacity, × Socket.IO", CAPACITY, against=SocketIoChat.name, at_least=4)
    faults = Bar("chat: faults up to overload", FAULTS, 0)
    return {
        "capacity": Scenario(
            f"The capacity of three nodes for {shape}",
            runner,
            entries(RestartedChatCluster, *previous, SocketIoChat),
            figures,
            tuple(replace(bar, entry=ChatCluster.name) for bar in (ratio, faults)),
        ),
        "capacity-alone": Scenario(
            f"The capacity of one node for {shape}",
            runner,
            entries(ChatNode, SocketIoChatProcess),
            figures,
            (replace(faults, entry=ChatNode.name),),
        ),
    }


def _steady(shape: Shape, session: Session) -> Scenario:
    figures = (
        CPU,
        MEMORY,
        P99,
        P50,
        BYTES,
        OFFSET,
        Figure("warm-up, s", at("warm_up_s"), 0),
        Figure("anonymous memory, MiB", at("anonymous_kib", scale=1 / 1024), 0),
        quantile("recovery_us", "p50", "recovery p50 ms"),
        EMITS,
        DELIVERIES,
        LOAD_CORES,
        quantile("lag_us", "p99", "p99 of the load's lag, ms"),
        *CHECKS,
    )
    bars = (
        *(
            Bar(f"chat: {figure.title}, × Socket.IO", figure, limit, SocketIoChat.name)
            for figure, limit in {CPU: 0.55, MEMORY: 0.5, P99: 1}.items()
        ),
        Bar(f"chat: {CPU.title}, × the previous release", CPU, 0.7, PreviousChatCluster.name),
        Bar("chat: memory, × the previous release", MEMORY, 0.85, PreviousChatCluster.name),
        Bar(f"chat: {OFFSET.title}", OFFSET, 300),
        *(Bar(f"chat: {it.title}", it, 0) for it in (FAULTS, RESETS, OFFLINE, REJECTED)),
        # About 1 % of the recipients are offline.
        Bar(f"chat: {TYPING.title}", TYPING, at_least=98),
    )
    previous = entries(PreviousChatCluster) if PREVIOUS else ()
    return Scenario(
        f"A chat of {shape}",
        async_runner(steady.measure, shape=shape),
        (entry(RestartedChatCluster, profile=session.profile), *previous, entry(SocketIoChat)),
        figures,
        tuple(replace(bar, entry=ChatCluster.name) for bar in bars),
        options={"seconds": session.seconds, "warms_up": not session.quick},
    )


def _pair(shape: Shape, seconds: float) -> Scenario:
    titles = {"cpu_ratio": "CPU", "memory_ratio": "anonymous memory", "p99_ratio": "p99"}
    ratios = [Figure(title, at(key), 3) for key, title in titles.items()]
    return Scenario(
        f"Two builds at once, each with {shape}",
        async_runner(pair.measure, shape=shape),
        entries(PairedChatClusters),
        (*ratios, CPU, *CHECKS),
        options={"seconds": seconds},
    )


def _crash(shape: Shape) -> Scenario:
    return Scenario(
        f"A crash during a chat of {shape}",
        async_runner(crash.measure, shape=shape),
        entries(DistantChatCluster),
        (BACK, PROBES, Figure("s until all emits are kept", at("failing_s"), 1), *CHECKS),
        tuple(
            Bar(f"crash: {figure.title}", figure, limit, entry=DistantChatCluster.name)
            for figure, limit in {BACK: 30, PROBES: 0, FAULTS: 0}.items()
        ),
        without={"socket.io": "a killed server stores no sessions for its clients to recover"},
    )


def _restarts(shape: Shape, seconds: float, out: Path) -> Scenario:
    return Scenario(
        f"Restarts during a chat of {shape}",
        async_runner(restarts.measure, shape=shape),
        (entry(ChatCluster, out=out),),
        (STOPS, OFFSET, *CHECKS),
        tuple(
            Bar(f"restarts: {it.title}", it, 0, entry=ChatCluster.name)
            for it in (FAULTS, OFFLINE, STOPS)
        ),
        options={"seconds": seconds},
    )


def _step_tables(result: Result) -> list[list[list[str]]]:
    """Returns each server's steps in the last round."""
    formats = {"load": ".2f", "p99_us": ",.0f", "failures": "d"}
    formats |= dict.fromkeys(("server_cores", "load_cores", "stolen_cores"), ".2f")
    return [
        [
            [f"{name}: load", "p99 µs", "failures", "CPU cores", "load cores", "stolen cores"],
            *([format(step[key], it) for key, it in formats.items()] for step in steps),
        ]
        for name, reports in result.reports.items()
        if (steps := reports[-1].get("steps"))
    ]


def _task_table(profile: Path) -> list[list[str]]:
    tasks = perf.read_tasks(profile)
    rows = [
        [f"`{task}`", f"{samples:,}", f"{samples / tasks.total():.1%}"]
        for task, samples in tasks.most_common()
        if samples >= MIN_TASK_SHARE * tasks.total()
    ]
    return [["the last round, by thread and task", "samples", "share"], *rows]
