"""Overload, a burst, a crash and mixed commands, on loopback and on a slow and a lossy network.

Each load gets a new cluster. Nodes have HS256 tokens, one recoverable room per user and no
connection limit per address. Other settings are the defaults, or come from the environment.
"""

from dataclasses import replace

from ..figures import at
from ..model import Bar, Figure, Scenario, entries, entry
from ..network import alternating, burst, commands, crash, overload
from ..network.senders import SENDERS, Kind, LinkedServer, RedisEmitter, Stream
from ..servers.emulated import (
    CommandCluster,
    EmulatedCluster,
    FarCommandCluster,
    LossyCluster,
    SlowCluster,
    inherited_settings,
)
from ..session import Session
from .memory import async_runner

KEPT = Figure("kept / sustainable", at("kept_ratio"), drawn=True)
OFFERED = Figure("offered / sustainable", at("offered_ratio"))
NORMAL = Figure("s until normal", at("normal_s"), 1, drawn=True)
BYTES = Figure("bytes, burst / paced", at("ratio"), drawn=True)
BACK = Figure("s until all are back", at("back_s"), 1, drawn=True)
RESETS = Figure("recovered: false", at("failed_recoveries"), 0)
FAULTS = Figure("events missing or repeated", at("faults"), 0)
RATE = Figure("commands/s", at("rate"), 0, drawn=True)
P99 = Figure("p99 in round trips", at("p99"), 1, drawn=True)
DELAY = Figure("longest delay, s", at("max_s"), drawn=True)
GROWTH = Figure("median delay, last / first third", at("growth"), drawn=True)

OVERLOAD = Scenario(
    f"{overload.FACTOR} times the sustainable rate for {overload.OVERLOAD_S} s",
    async_runner(overload.measure),
    (),
    (
        KEPT,
        OFFERED,
        NORMAL,
        Figure("sustainable events/s", at("sustainable"), 0),
        Figure("offered events/s", at("offered"), 0),
        Figure("kept events/s", at("kept"), 0),
        Figure("unanswered requests", at("unanswered"), 0),
        Figure("load cores", at("load_cores")),
        RESETS,
        FAULTS,
    ),
    (
        Bar("overload", OFFERED, at_least=0.95 * overload.FACTOR),
        Bar("overload", KEPT, at_least=0.8),
        Bar("overload", NORMAL, 5),
        Bar("overload", FAULTS, 0),
    ),
)
BURST = Scenario(
    f"{burst.EVENTS} events of {burst.EVENT_BYTES:,} bytes, at once and paced",
    async_runner(burst.measure),
    (),
    (
        BYTES,
        Figure("burst MB", at("burst", "bytes", scale=1e-6)),
        Figure("paced MB", at("paced", "bytes", scale=1e-6)),
        Figure("s until the burst is kept", at("burst", "seconds"), 1),
        Figure("retried events", at("burst", "retried"), 0),
        RESETS,
        FAULTS,
    ),
    (Bar("burst", BYTES, 1.25), Bar("burst", FAULTS, 0)),
)
CRASH = Scenario(
    f"A crash with {crash.CLIENTS:,} clients",
    async_runner(crash.measure),
    (),
    (
        BACK,
        Figure("clients still offline", at("offline"), 0),
        Figure("s until all emits are kept", at("failing_s"), 1),
        RESETS,
        FAULTS,
    ),
    (Bar("crash", BACK, 30), Bar("crash", FAULTS, 0)),
)
COMMANDS = Scenario(
    f"{commands.RATE:,} commands/s from one sender, at {CommandCluster.name}",
    async_runner(commands.measure),
    (),
    (
        RATE,
        P99,
        FAULTS,
        Figure("p50", at("p50"), 1),
        *(Figure(f"p99, {it.value}", at("p99_by_kind", it.value), 1) for it in Kind),
        Figure("p99 of the load's lag, ms", at("lag_ms"), 0),
        Figure("load cores", at("load_cores")),
    ),
    (
        Bar("commands", RATE, at_least=0.99 * commands.RATE),
        Bar("commands", P99, 5),
        Bar("commands", FAULTS, 0),
    ),
)
ALTERNATING = Scenario(
    f"{alternating.RATE} emits/s of alternating classes, with a room of {alternating.MEMBERS}",
    async_runner(alternating.measure),
    (),
    (DELAY, GROWTH, FAULTS, Figure("median delay, s", at("p50_s"))),
    (Bar("alternating", DELAY, 1), Bar("alternating", GROWTH, 1.25), Bar("alternating", FAULTS, 0)),
)

LOADS = {
    "overload": OVERLOAD,
    "burst": BURST,
    "crash": CRASH,
    "commands": COMMANDS,
    "alternating": ALTERNATING,
}
NETWORKS = {"loopback": EmulatedCluster, "slow": SlowCluster, "lossy": LossyCluster}
ROWS = (*LOADS, *NETWORKS, *SENDERS)


def suite(session: Session) -> None:
    """Measures the selected loads on the selected networks, or with the selected senders."""
    if settings := inherited_settings():
        session.versions["settings from the environment"] = ", ".join(settings)
    networks = entries(*session.select(NETWORKS))
    senders = tuple(entry(CommandCluster, it.name, sender=it) for it in session.select(SENDERS))
    # The other senders have no order between their requests.
    connections = tuple(
        entry(cluster, f"{it.name}, {cluster.name}", sender=it)
        for it in session.select(SENDERS)
        if it in (Stream, RedisEmitter, LinkedServer)
        for cluster in (CommandCluster, FarCommandCluster)
    )
    for load in session.select(LOADS):
        variants = senders if load is COMMANDS else connections if load is ALTERNATING else networks
        bars = tuple(
            replace(bar, title=f"{bar.title}, {it.name}: {bar.figure.title}", entry=it.name)
            for it in variants
            for bar in load.bars
        )
        session.measure(replace(load, entries=variants, bars=bars))
