"""2,000 users join one presence room at once, with single and with batched events."""

from .. import load
from ..figures import at
from ..model import Bar, Figure, Scenario, entries
from ..servers.base import Server
from ..servers.peers import Floor
from ..servers.tidings import Tidings
from ..session import Session

USERS = 2_000
# Batched presence sends 13 MB in all.
BATCHED_BYTES_PER_USER = 6_500
SENT = Figure("MB sent", at("wire_bytes", scale=1e-6), 1, drawn=True)
CPU = Figure("CPU s", at("cpu_us", scale=1e-6), drawn=True)


class PresenceTidings(Tidings):
    """Tidings with an event for each join."""

    config = Tidings.config.replace('rooms = ["bench"]', 'rooms = ["bench"]\npresence = true')


class BatchingTidings(Tidings):
    """Tidings with one presence event per second."""

    name = "tidings, batched"
    config = PresenceTidings.config.replace(
        "presence = true", 'presence = true\npresence_interval = "1s"'
    )


class GreetingFloor(Floor):
    """The baseline: it sends each user about as many bytes as batched presence, in one write."""

    name = "floor, with a greeting"
    arguments = ("--greeting", str(BATCHED_BYTES_PER_USER))


def suite(session: Session) -> None:
    """Measures from the first connect to the last event."""
    scenario = Scenario(
        f"{USERS:,} users join one presence room at once",
        _join,
        entries(PresenceTidings, BatchingTidings, GreetingFloor),
        (SENT, CPU, Figure("s until the last event", at("seconds"))),
        (_bar("bytes", SENT), _bar("CPU", CPU)),
        {"clients": USERS, "concurrency": USERS},
    )
    session.measure(scenario)


def _bar(title: str, figure: Figure) -> Bar:
    title = f"{title} of batched presence, relative to single events"
    return Bar(title, figure, 0.1, PresenceTidings.name, entry=BatchingTidings.name)


def _join(server: Server, options: load.Options) -> dict[str, object]:
    login = {"auth": '{"userId":"user-{n}"}', "subscribe": load.JOIN_ROOM}
    return load.run(server, "presence", {**login, **options})
