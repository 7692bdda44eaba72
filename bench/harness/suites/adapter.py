"""Two Socket.IO processes on one node, with the package's adapter and with the Redis adapter, beside the
same two on Redis. Emits go to the first process and clients connect to the second."""

from ..figures import CPU_PER_DELIVERY, EMITS, LOAD_CORES, P50, P99, SERVER_CORES
from ..load import Options, fanout, quotes
from ..model import Bar, Runner, Scenario, entries
from ..servers.base import Server
from ..servers.cluster import SocketIoPair
from ..servers.linked import AdaptedSocketIoPair, PubSubSocketIoPair
from ..session import Session

CLIENTS = 1000
# Long enough for Node to compile the hot paths.
WARM_UP_S = 5
WAYS = {"createAdapter()": AdaptedSocketIoPair, "listen.pubsub": PubSubSocketIoPair}


def suite(session: Session) -> None:
    """Writes to clients dominate the first scenario, and the adapter's own work the others."""
    common = {"clients": CLIENTS, "seconds": session.seconds, "warm-up": WARM_UP_S}
    small_rooms = {**common, "rooms": CLIENTS, "rooms-per-client": 1}
    session.measure(_scenario(f"one room of {CLIENTS:,}, 20 emits/s", fanout, {**common, "rate": 20}))
    for rate, batch in ((500, 1), (5000, 10)):
        title = f"{CLIENTS:,} rooms of one, {rate:,} emits/s, {batch} per request"
        session.measure(_scenario(title, _small_rooms, {**small_rooms, "rate": rate, "batch": batch}))


def _scenario(title: str, runner: Runner, options: Options) -> Scenario:
    bars = tuple(
        Bar(f"{title}: {name} with {way}, of that with Redis", figure, 1.1, SocketIoPair.name, entry=pair.name)
        for way, pair in WAYS.items()
        for name, figure in (("CPU of all processes", CPU_PER_DELIVERY), ("p50", P50))
    )
    p99_title = f"{title}: p99 with createAdapter(), of that with Redis"
    bars += (Bar(p99_title, P99, 1.0, SocketIoPair.name, entry=AdaptedSocketIoPair.name),)
    figures = (CPU_PER_DELIVERY, P50, P99, EMITS, SERVER_CORES, LOAD_CORES)
    return Scenario(title, runner, entries(*WAYS.values(), SocketIoPair), figures, bars, options)


def _small_rooms(server: Server, options: Options) -> dict[str, object]:
    # The application takes single emits and lists at the same URL.
    return quotes(server, {**options, "emit-url": server.emit_url})
