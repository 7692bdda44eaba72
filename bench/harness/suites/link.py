"""A Socket.IO server whose clients are in Tidings, beside the same server as it was: alone, and as two
processes with Redis."""

from ..figures import CPU_PER_DELIVERY, FANOUT, quantile
from ..load import connect, fanout
from ..model import Bar, Scenario, entries
from ..servers import (
    DirectSocketIo,
    LinkedSocketIo,
    ProxiedSocketIo,
    RelayedSocketIo,
    SocketIo,
    SocketIoPair,
)
from ..session import Session
from .connect import CONCURRENCY, CPU

OURS = LinkedSocketIo.name
ALL = (LinkedSocketIo, SocketIo, SocketIoPair)
ASKING = 5
CONNECTING = 5000
ACK_P50 = quantile("ack_us", "p50", "ack p50 ms", drawn=True)


def suite(session: Session) -> None:
    """What an answer takes, then what a broadcast costs."""
    session.measure(answers(session.seconds))
    session.measure(busy_answers(session.seconds))
    session.measure(broadcasts(session.seconds))
    session.measure(connects())


def answers(seconds: float) -> Scenario:
    """Clients that ask the server, and hardly anything else."""
    bar = Bar("p50 of an answer, of that behind a bare relay", ACK_P50, 1.2, RelayedSocketIo.name, entry=OURS)
    return _asking(f"{ASKING} clients ask the server in turn", seconds, 20, bar)


def busy_answers(seconds: float) -> Scenario:
    """The same, ten times as often: no process has to be woken from its sleep for each."""
    of = "p50 of an answer under load, of that behind a bare relay"
    bar = Bar(of, ACK_P50, 1.2, RelayedSocketIo.name, entry=OURS)
    return _asking(f"{ASKING} clients ask the server 2,500 times a second", seconds, 2, bar)


def _asking(title: str, seconds: float, every_ms: int, *bars: Bar) -> Scenario:
    return Scenario(
        title,
        fanout,
        entries(*ALL, RelayedSocketIo),
        (ACK_P50, quantile("ack_us", "p99", "ack p99 ms")),
        bars,
        {
            "clients": 1,
            "rate": 1,
            "seconds": seconds,
            "probes": ASKING,
            "probe-interval-ms": every_ms,
        },
    )


def connects() -> Scenario:
    """The application's CPU time for a WebSocket connect, without the node's."""
    of = "application's CPU per connect at its own port, of Socket.IO's"
    return Scenario(
        f"{CONNECTING:,} clients connect and subscribe: the application's CPU",
        connect,
        entries(ProxiedSocketIo, DirectSocketIo, SocketIo),
        (CPU,),
        (Bar(of, CPU, 1.0, SocketIo.name, entry=ProxiedSocketIo.name),),
        {"clients": CONNECTING, "concurrency": CONCURRENCY},
    )


def broadcasts(seconds: float) -> Scenario:
    """The work of all processes together."""
    of = "CPU per delivery of all processes, of Socket.IO's"
    return Scenario(
        "1,000 clients in one room, 50 emits/s by the server",
        fanout,
        entries(*ALL),
        FANOUT,
        (Bar(f"{of} with Redis", CPU_PER_DELIVERY, 0.5, SocketIoPair.name, entry=OURS),),
        {"clients": 1000, "rate": 50, "seconds": seconds},
    )
