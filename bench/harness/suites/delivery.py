"""The cost of a delivery by the number of clients, rooms, subscriptions and shards.

Within each series, everything else stays the same, including the deliveries per second.
"""

from ..figures import CPU_PER_DELIVERY, DELIVERIES, LOAD_CORES, P50, P99, PEAK_MIB, SERVER_CORES
from ..load import fanout, idle, quotes
from ..model import Scenario, entries
from ..servers.tidings import OneShard, Tidings, TwoShards
from ..session import Session
from .fanout import as_it_goes
from .idle import IDLE

CLIENTS = (1_000, 2_000, 5_000, 10_000, 18_000)
FANOUT_DELIVERIES = 40_000
# (rooms, clients, rooms of each client): ten members in every room, then fifty.
ROOMS = (
    (10, 100, 1), (100, 1_000, 1), (1_000, 1_000, 10), (10_000, 1_000, 100), (100_000, 10_000, 100),
    (20, 1_000, 1), (100, 1_000, 5), (400, 1_000, 20), (1_000, 1_000, 50), (4_000, 1_000, 200),
)  # fmt: skip
QUOTE_DELIVERIES = 20_000
COST = (CPU_PER_DELIVERY, P50, P99, PEAK_MIB, DELIVERIES, SERVER_CORES, LOAD_CORES)


def suite(session: Session) -> None:
    """Clients, then rooms and subscriptions, then shards."""
    seconds = session.seconds
    for clients in CLIENTS:
        rate = FANOUT_DELIVERIES / clients
        title = f"{clients:,} clients in one room, {rate:.1f} emits/s"
        options: dict[str, object] = {"clients": clients, "rate": rate, "seconds": seconds}
        session.measure(Scenario(title, fanout, entries(Tidings), COST, options=options))
        title, options = f"{clients:,} silent clients", {"clients": clients, "flood": 0}
        session.measure(Scenario(title, idle, entries(Tidings), (IDLE,), options=options))
    for rooms, clients, each in ROOMS:
        members = clients * each // rooms
        title = f"{rooms:,} rooms of {members}, {clients:,} clients in {each} each"
        options = {"clients": clients, "rooms": rooms, "rooms-per-client": each,
                   "rate": QUOTE_DELIVERIES / members, "hot": 0, "seconds": seconds}  # fmt: skip
        session.measure(Scenario(title, quotes, entries(Tidings), COST, options=options))
    title, options = "1,000 clients in one room, as fast as it goes", as_it_goes(1_000, seconds)
    session.measure(Scenario(title, fanout, entries(OneShard, TwoShards), COST, options=options))
