"""Server-Sent Events from one resumable channel, beside nchan."""

from functools import partial

from ..figures import CPU_PER_DELIVERY, FANOUT
from ..load import ROOM_EMIT, Options, emit
from ..model import Bar, Scenario, entry
from ..servers.base import Server
from ..servers.nchan import Nchan
from ..servers.tidings import Tidings
from ..session import Session
from . import fanout, idle

ROWS = ("fanout", "idle")


class ResumableTidings(Tidings):
    """A node whose only channel is recoverable."""

    config = '[channels.bench]\nrooms = ["bench"]\nclass = "recoverable"\n'
    watchlist = ""


ENTRIES = (
    entry(ResumableTidings, sse="/events?subscribe=bench&userId=user-{n}"),
    entry(Nchan, sse="/events"),
)


def suite(session: Session) -> None:
    """CPU per delivery, and memory per idle stream."""
    if session.includes("fanout"):
        session.measure(
            Scenario(
                f"{fanout.CLIENTS:,} streams of one channel, 50 emits/s",
                partial(_run, "emit"),
                ENTRIES,
                FANOUT,
                (Bar("CPU per delivery, of nchan's", CPU_PER_DELIVERY, 1.0, Nchan.name),),
                {"clients": fanout.CLIENTS, "rate": 50, "seconds": session.seconds},
            )
        )
    if session.includes("idle"):
        session.measure(
            Scenario(
                f"{idle.CLIENTS:,} idle streams",
                partial(_run, "idle"),
                ENTRIES,
                (idle.IDLE,),
                (Bar("memory per idle stream, of nchan's", idle.IDLE, 1.0, Nchan.name),),
                # One emit after the measurement shows that every stream was subscribed.
                {"clients": idle.CLIENTS, "flood": 1, "flood-settle": 0},
            )
        )


def _run(command: str, server: Server, options: Options) -> dict[str, object]:
    return emit(server, ROOM_EMIT, options, command)
