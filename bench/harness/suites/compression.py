"""permessage-deflate beside plain frames: bytes and CPU per delivery, and idle memory."""

import json
import random

from .. import load
from ..figures import CPU_PER_DELIVERY, FANOUT, at
from ..model import Bar, Figure, Scenario, entry
from ..servers.base import Server
from ..servers.tidings import Tidings
from ..session import Session
from . import idle

CLIENTS = 1_000
POSITIONS = 12
WIRE_BYTES = Figure("bytes per delivery", at("wire_bytes_per_delivery"), 0, drawn=True)


class DeflatingTidings(Tidings):
    """Tidings with permessage-deflate enabled."""

    name = "tidings, deflate"
    environment = Tidings.environment | {"TIDINGS_ENGINE__PER_MESSAGE_DEFLATE": "true"}


ENTRIES = (entry(Tidings), entry(DeflatingTidings, deflate=True))


def suite(session: Session) -> None:
    """Measures a broadcast of portfolios, then idle connections."""
    session.measure(_broadcast_scenario(session.seconds))
    session.measure(_idle_scenario(idle.CLIENTS))


def _broadcast_scenario(seconds: float) -> Scenario:
    return Scenario(
        f"a portfolio of 2 kB to {CLIENTS:,} clients, 50 emits/s",
        _emit_portfolios,
        ENTRIES,
        (WIRE_BYTES, *FANOUT),
        (
            _bar_against_plain("bytes per delivery", WIRE_BYTES, 0.35),
            _bar_against_plain("CPU per delivery", CPU_PER_DELIVERY, 1.15),
        ),
        {"clients": CLIENTS, "rate": 50, "seconds": seconds},
    )


def _idle_scenario(clients: int) -> Scenario:
    # Resident memory varies by a few percent between runs. A window of 32 KiB for each connection
    # would multiply it by more than ten.
    tolerance = 1.05
    return Scenario(
        f"{clients:,} idle clients, before and after 100 portfolios to each",
        _idle_around_portfolios,
        ENTRIES,
        idle.FIGURES,
        (
            _bar_against_plain("memory per idle connection", idle.IDLE, tolerance),
            _bar_against_plain("memory per connection after a flood", idle.AFTER, tolerance),
        ),
        {"clients": clients, "undelivered": 3 * clients},
    )


def _bar_against_plain(title: str, figure: Figure, limit: float) -> Bar:
    title = f"{title} with deflate, relative to plain frames"
    return Bar(title, figure, limit, Tidings.name, entry=DeflatingTidings.name)


def _emit_portfolios(server: Server, options: load.Options) -> dict[str, object]:
    return load.emit(server, _portfolio_emit(), {"subscribe": load.JOIN_ROOM, **options})


def _idle_around_portfolios(server: Server, options: load.Options) -> dict[str, object]:
    return load.emit(server, _portfolio_emit(), {"subscribe": load.JOIN_ROOM, **options}, "idle")


def _portfolio_emit() -> str:
    """Returns the body of an emit, with the load generator's placeholders for time and sequence."""
    rng = random.Random(1)
    positions = json.dumps([_position(rng) for _ in range(POSITIONS)], separators=(",", ":"))
    data = '{"ts":{now},"seq":{seq},"positions":' + positions + "}"
    return '{"room":"bench","event":"portfolio:updated","data":' + data + "}"


def _position(rng: random.Random) -> dict[str, object]:
    quantity, cost = rng.randint(1, 900), round(rng.uniform(5, 600), 2)
    price = round(cost * rng.uniform(0.7, 1.5), 2)
    return {
        "symbol": "".join(rng.choices("ABCDEFGHIJKLMNOPQRSTUVWXYZ", k=4)),
        "quantity": quantity,
        "averageCost": cost,
        "currentPrice": price,
        "marketValue": round(quantity * price, 2),
        "unrealizedPnL": round(quantity * (price - cost), 2),
        "unrealizedPnLPercent": round(100 * (price / cost - 1), 2),
        "currency": "USD",
    }
