"""One room with all clients in it.

Each send is a system call. Batching them with io_uring would need `unsafe` code, and a second send
path for systems that forbid it. At 50 emits/s, the baseline shows that little else is left to save.
"""

from ..figures import CPU_PER_DELIVERY, EMITS, FANOUT, P50, P99, quantile
from ..load import fanout
from ..model import Bar, Scenario, entries
from ..servers import Bun, Floor, JoinedFloor, SocketIo, Socketioxide, Tidings
from ..session import Session

ALL = (Tidings, Bun, Socketioxide, SocketIo, Floor)
CLIENTS, MANY_CLIENTS = 1_000, 10_000
# What may be on the way when nothing else sets the pace: as many emits as the raw writer joins.
IN_FLIGHT = 16
PROBES = 20
PROBED_RATE = 10
ACK_P99 = quantile("ack_us", "p99", "ack p99 ms", drawn=True)


def suite(session: Session) -> None:
    """At a steady pace, flat out, at half of what saturates Socket.IO, and beside others."""
    session.measure(paced(session.seconds))
    saturated = session.measure(flat(session.seconds))
    if SocketIo.name in saturated.reports and (most := saturated.median(EMITS, SocketIo.name)):
        session.measure(half(round(most / 2, 1), session.seconds))
    session.measure(probed(session.seconds))


def paced(seconds: float) -> Scenario:
    """Emits so far apart that each is flushed by itself."""
    return Scenario(
        f"{CLIENTS:,} clients in one room, 50 emits/s",
        fanout,
        entries(*ALL),
        FANOUT,
        (Bar("CPU per delivery at 50/s, of Bun's", CPU_PER_DELIVERY, 1.10, Bun.name),),
        {"clients": CLIENTS, "rate": 50, "seconds": seconds},
    )


def flat(seconds: float) -> Scenario:
    """Emits as fast as clients take them."""
    return Scenario(
        f"{CLIENTS:,} clients in one room, as fast as it goes ({IN_FLIGHT} emits on the way)",
        fanout,
        entries(*ALL, JoinedFloor),
        FANOUT,
        (
            Bar("CPU per delivery flat out, of Bun's", CPU_PER_DELIVERY, 0.8, Bun.name),
            Bar(
                "CPU per delivery flat out, of Socket.IO's",
                CPU_PER_DELIVERY, 1 / 12, SocketIo.name,
            ),
            Bar("p50 flat out, of Bun's", P50, 1.0, Bun.name),
        ),
        as_it_goes(CLIENTS, seconds),
        logarithmic=True,
    )  # fmt: skip


def as_it_goes(clients: int, seconds: float) -> dict[str, object]:
    """Each emit waits until all clients have the oldest of those on the way."""
    on_the_way = (IN_FLIGHT - 1) * clients
    return {"clients": clients, "rate": 0, "seconds": seconds, "undelivered": on_the_way}


def half(rate: float, seconds: float) -> Scenario:
    """How long events are on their way at a load that Socket.IO can take; what the machine and the
    generator themselves take, by the floor."""
    return Scenario(
        f"50% of what saturates Socket.IO: {rate:g} emits/s to {CLIENTS:,} clients",
        fanout,
        entries(Tidings, SocketIo, Floor),
        (P50, P99, *(figure for figure in FANOUT if figure not in (P50, P99))),
        options={"clients": CLIENTS, "rate": rate, "seconds": seconds},
        logarithmic=True,
    )


def probed(seconds: float) -> Scenario:
    """How long others wait for their acknowledgements meanwhile."""
    return Scenario(
        f"{PROBES} other clients ask while {PROBED_RATE} emits/s go to {MANY_CLIENTS:,}",
        fanout,
        entries(Tidings, SocketIo),
        (ACK_P99, quantile("ack_us", "p50", "ack p50 ms"), *FANOUT),
        (Bar("others' ack p99 during a fan-out to 10,000, ms", ACK_P99, 10.0),),
        {"clients": MANY_CLIENTS, "rate": PROBED_RATE, "seconds": seconds, "probes": PROBES},
        without={Floor.name: "it knows no acknowledgements"},
        logarithmic=True,
    )
