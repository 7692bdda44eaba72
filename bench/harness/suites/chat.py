"""A chat on three nodes, beside Socket.IO with Redis streams, and the crash of a distant node."""

from dataclasses import replace
from pathlib import Path

from .. import perf
from ..chat import audit, crash, restarts, steady
from ..chat.traffic import USERS
from ..figures import DELIVERIES, EMITS, LOAD_CORES, P50, P99, at, quantile
from ..model import Bar, Figure, Scenario, entries, entry
from ..paths import PREVIOUS
from ..servers.chat import (
    ChatCluster,
    DistantChatCluster,
    PreviousChatCluster,
    RestartedChatCluster,
    SocketIoChat,
    TrainingChatCluster,
)
from ..servers.emulated import inherited_settings
from ..session import Session
from .instructions import MIN_TASK_SHARE
from .memory import QUICK_DIVISOR, async_runner
from .network import BACK, RESETS

ROWS = ("steady", "crash", "restarts")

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
    users = session.users or (USERS // QUICK_DIVISOR if session.quick else USERS)
    if session.includes("steady"):
        result = session.measure(_steady(users, session))
        has_run = ChatCluster.name in result.reports and result.values(CPU, ChatCluster.name)
        if session.profile and has_run:
            session.summaries.append(_task_table(session.profile))
    if session.includes("crash"):
        session.measure(_crash(users))
    if "restarts" in session.rows:
        session.measure(_restarts(users, session.seconds, session.out))


def training(seconds: float) -> Scenario:
    """The chat as a load for profile-guided optimisation."""
    return Scenario(
        f"A chat of {USERS:,} users",
        async_runner(steady.measure, users=USERS),
        entries(TrainingChatCluster),
        (CPU, DELIVERIES, *CHECKS),
        options={"seconds": seconds, "warms_up": False},
    )


def _steady(users: int, session: Session) -> Scenario:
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
            for figure, limit in {CPU: 0.5, MEMORY: 0.5, P99: 1}.items()
        ),
        Bar(f"chat: {CPU.title}, × the previous release", CPU, 0.85, PreviousChatCluster.name),
        Bar(f"chat: {OFFSET.title}", OFFSET, 300),
        *(Bar(f"chat: {it.title}", it, 0) for it in (FAULTS, RESETS, OFFLINE, REJECTED)),
        # About 1 % of the recipients are offline.
        Bar(f"chat: {TYPING.title}", TYPING, at_least=98),
    )
    previous = entries(PreviousChatCluster) if PREVIOUS else ()
    return Scenario(
        f"A chat of {users:,} users in 50 rooms each",
        async_runner(steady.measure, users=users),
        (entry(RestartedChatCluster, profile=session.profile), *previous, entry(SocketIoChat)),
        figures,
        tuple(replace(bar, entry=ChatCluster.name) for bar in bars),
        options={"seconds": session.seconds, "warms_up": not session.quick},
    )


def _crash(users: int) -> Scenario:
    return Scenario(
        f"A crash during a chat of {users:,} users",
        async_runner(crash.measure, users=users),
        entries(DistantChatCluster),
        (BACK, PROBES, Figure("s until all emits are kept", at("failing_s"), 1), *CHECKS),
        tuple(
            Bar(f"crash: {figure.title}", figure, limit, entry=DistantChatCluster.name)
            for figure, limit in {BACK: 30, PROBES: 0, FAULTS: 0}.items()
        ),
        without={"socket.io": "a killed server stores no sessions for its clients to recover"},
    )


def _restarts(users: int, seconds: float, out: Path) -> Scenario:
    return Scenario(
        f"Restarts during a chat of {users:,} users",
        async_runner(restarts.measure, users=users),
        (entry(ChatCluster, out=out),),
        (STOPS, OFFSET, *CHECKS),
        tuple(
            Bar(f"restarts: {it.title}", it, 0, entry=ChatCluster.name)
            for it in (FAULTS, OFFLINE, STOPS)
        ),
        options={"seconds": seconds},
    )


def _task_table(profile: Path) -> list[list[str]]:
    tasks = perf.read_tasks(profile)
    rows = [
        [f"`{task}`", f"{samples:,}", f"{samples / tasks.total():.1%}"]
        for task, samples in tasks.most_common()
        if samples >= MIN_TASK_SHARE * tasks.total()
    ]
    return [["the last round, by thread and task", "samples", "share"], *rows]
