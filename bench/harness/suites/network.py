"""Overload, a burst and a crash, on loopback and on a slow and a lossy network.

Each load gets a new cluster. Nodes have HS256 tokens, one recoverable room per user and no
connection limit per address. Other settings are the defaults, or come from the environment.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import TypeVar

from ..figures import at
from ..model import Bar, Figure, Scenario, entries
from ..network import burst, crash, overload
from ..servers.emulated import EmulatedCluster, LossyCluster, SlowCluster, inherited_settings
from ..session import Session
from .memory import async_runner

T = TypeVar("T")

KEPT = Figure("kept / sustainable", at("kept_ratio"), drawn=True)
OFFERED = Figure("offered / sustainable", at("offered_ratio"))
NORMAL = Figure("s until normal", at("normal_s"), 1, drawn=True)
BYTES = Figure("bytes, burst / paced", at("ratio"), drawn=True)
BACK = Figure("s until all are back", at("back_s"), 1, drawn=True)
RESETS = Figure("recovered: false", at("failed_recoveries"), 0)
FAULTS = Figure("events missing or repeated", at("faults"), 0)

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

LOADS = {"overload": OVERLOAD, "burst": BURST, "crash": CRASH}
NETWORKS = {"loopback": EmulatedCluster, "slow": SlowCluster, "lossy": LossyCluster}
ROWS = (*LOADS, *NETWORKS)


def suite(session: Session) -> None:
    """Measures the selected loads on the selected networks."""
    if settings := inherited_settings():
        session.versions["settings from the environment"] = ", ".join(settings)
    networks = entries(*_select(session, NETWORKS))
    for load in _select(session, LOADS):
        bars = tuple(
            replace(bar, title=f"{bar.title}, {it.name}: {bar.figure.title}", entry=it.name)
            for it in networks
            for bar in load.bars
        )
        session.measure(replace(load, entries=networks, bars=bars))


def _select(session: Session, choices: Mapping[str, T]) -> list[T]:
    return [choices[row] for row in choices if row in session.rows] or list(choices.values())
