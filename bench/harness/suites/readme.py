"""The main comparisons with other servers: scenarios of other suites, without the baselines."""

from collections.abc import Callable
from dataclasses import replace

from ..model import Scenario
from ..servers.cluster import SocketIoStreams, TidingsKeepingTrio
from ..servers.linked import LinkedSocketIo
from ..servers.peers import Bun, SocketIo, Socketioxide
from ..servers.tidings import Tidings
from ..session import Session
from . import connect, fanout, idle, kept, link, tls

NAMED = (Tidings, TidingsKeepingTrio, LinkedSocketIo, Bun, Socketioxide, SocketIo, SocketIoStreams)
# Each takes the length of a measurement in seconds.
ROWS: dict[str, Callable[[float], Scenario]] = {
    "kept": lambda seconds: kept.emits(kept.RATE, seconds),
    "paced": fanout.paced,
    "flat": fanout.flat,
    "tls": tls.flat,
    "idle": lambda _: idle.without_flood(),
    "avalanche": lambda _: connect.avalanche(),
    "link": link.answers,
}


def suite(session: Session) -> None:
    """Measures the selected rows."""
    for create_scenario in session.select(ROWS):
        scenario = create_scenario(session.seconds)
        named = tuple(it for it in scenario.entries if it.server in NAMED)
        session.measure(replace(scenario, entries=named))
