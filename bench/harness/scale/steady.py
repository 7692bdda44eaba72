"""Single operations at random times, at the same rate on every node.

Rates and latencies are those on the nodes' clock.
"""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random

from . import plan
from .bursts import CONNECT, LIVE_EMIT, RECOVERABLE_EMIT
from .driver import LIVE, RECOVERABLE, Client, Driver
from .meter import Cost, Meter
from .nodes import Nodes

# Per node and second: a twelfth of 100,000 connects a minute, and of 2,000 emits a second.
RATES = {CONNECT: 139, LIVE_EMIT: 167, RECOVERABLE_EMIT: 167}
# Lengths relative to that of the connects, whose percentiles need the most samples.
EMIT_SHARE = 0.5
WARM_UP_SHARE = 0.1
PERCENTILES = (50, 99)


class Steady:
    """Connects clients for `seconds`, and then emits to them."""

    def __init__(self, nodes: Nodes, driver: Driver, meter: Meter, seconds: float):
        self._nodes = nodes
        self._driver = driver
        self._meter = meter
        self._seconds = seconds
        self._rng = Random("steady")

    def run(self) -> dict[str, Cost]:
        """Returns the cost of each operation, by its `title`."""
        self._measure_connects(self._seconds * WARM_UP_SHARE)
        clients, cost = self._measure_connects(self._seconds)
        costs = {title(CONNECT): cost}
        for name, template in ((LIVE_EMIT, LIVE), (RECOVERABLE_EMIT, RECOVERABLE)):
            costs[title(name)] = self._measure_emits(RATES[name], template, clients)
        return costs

    def _measure_connects(self, seconds: float) -> tuple[list[Client], Cost]:
        driver, now = self._driver, self._nodes.clock.now
        per_node = _count(RATES[CONNECT], seconds)
        clients = driver.create_clients(per_node)
        latencies_ms: dict[str, list[float]] = {"login": [], "subscribe": []}

        def start_timer(name: str, then: Callable[[], None] = lambda: None) -> Callable[[], None]:
            sent_at = now()

            def stop() -> None:
                latencies_ms[name].append((now() - sent_at) * 1e3)
                then()

            return stop

        def subscribe(client: Client) -> None:
            driver.subscribe(client, then=start_timer("subscribe"))

        def log_in(client: Client) -> None:
            driver.log_in(client, start_timer("login", partial(subscribe, client)))

        def connect(index: int) -> None:
            driver.open(clients[index], partial(log_in, clients[index]))

        cost = self._measure(RATES[CONNECT], per_node, connect)
        for name, values in latencies_ms.items():
            cost |= {f"{name}_p{it}_ms": plan.percentile(values, it) for it in PERCENTILES}
        return clients, cost

    def _measure_emits(self, rate: int, template: str, clients: Sequence[Client]) -> Cost:
        nodes = self._nodes
        recipients = plan.deal(clients, nodes.count, nodes.is_cluster, self._rng)

        def emit(index: int) -> None:
            self._driver.emit(index % nodes.count, template, recipients[index % len(recipients)])

        return self._measure(rate, _count(rate, self._seconds * EMIT_SHARE), emit)

    def _measure(self, rate: int, per_node: int, start: Callable[[int], None]) -> Cost:
        nodes = self._nodes
        arrivals = plan.arrivals(per_node, nodes.count, per_node / rate, self._rng)
        delays_ms = []

        def work() -> None:
            started_at = nodes.clock.now()
            for offset_s, index in arrivals:
                self._driver.poll_until(started_at + offset_s)
                delays_ms.append((nodes.clock.now() - started_at - offset_s) * 1e3)
                start(index)

        # The machine then has the same number of operations per real second at every size.
        cost = self._meter.measure(work, len(arrivals), slowdown=nodes.count)
        return cost | {"late_p99_ms": plan.percentile(delays_ms, 99)}


def title(name: str) -> str:
    return f"{name}, {RATES[name]} a second"


def _count(rate: int, seconds: float) -> int:
    return max(1, round(rate * seconds))
