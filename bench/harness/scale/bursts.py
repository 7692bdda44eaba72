"""Operations in bursts: the nodes are paused, each is sent the same batch, and all continue.

However slow the generator is, every node then finds as much work waiting as a saturated one would.
"""

import json
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from random import Random
from typing import TypeVar

from ..load import Invalid
from . import plan
from .driver import LIVE, RECOVERABLE, Client, Driver
from .meter import Cost, Meter, median_cost
from .nodes import Nodes

T = TypeVar("T")

# Each operation is run so many times. The first only warms up.
SAMPLES = 4
BATCH = 240
# All of a node's clients.
LARGE_BATCH = SAMPLES * BATCH
# For routes that take one operation per request, and so need a connection for each.
SMALL_BATCH = 48
# Until the nodes have stored the records of clients that disconnected.
RECORD_S = 2.5

CONNECT = "connect and subscribe"
LIVE_EMIT = "live emit"
RECOVERABLE_EMIT = "recoverable emit"
RECOVERY = "recovery at another node"
PRESENCE = "join with presence"
SESSION = "new session"
REMOVAL = "removal from a room"
# Each operation with its batch per node, in the order in which they run.
OPERATIONS = (
    (CONNECT, BATCH),
    (LIVE_EMIT, BATCH),
    (LIVE_EMIT, LARGE_BATCH),
    (RECOVERABLE_EMIT, BATCH),
    (RECOVERABLE_EMIT, LARGE_BATCH),
    (SESSION, SMALL_BATCH),
    (REMOVAL, SMALL_BATCH),
    (RECOVERY, BATCH),
    # Last, so that the recovering clients have no presence to restore.
    (PRESENCE, BATCH),
)


class Bursts:
    """Runs `OPERATIONS` on clients of its own, with every batch divided by `divisor`."""

    def __init__(self, nodes: Nodes, driver: Driver, meter: Meter, divisor: int):
        self._nodes = nodes
        self._driver = driver
        self._meter = meter
        self._divisor = divisor
        self._rng = Random("bursts")
        self._clients = driver.create_clients(LARGE_BATCH // divisor)
        # The nodes keep the machine busy, and share it with the generator.
        self._slowdown = 2 * nodes.count

    def run(self) -> dict[str, Cost]:
        """Returns the cost of each operation, by its `title`."""
        self._nodes.disable_preemption()
        operations: dict[str, Callable[[int], Cost]] = {
            CONNECT: self._measure_connects,
            LIVE_EMIT: partial(self._measure_emits, LIVE),
            RECOVERABLE_EMIT: partial(self._measure_emits, RECOVERABLE),
            PRESENCE: self._measure_presence,
            SESSION: self._measure_sessions,
            REMOVAL: self._measure_removals,
            RECOVERY: self._measure_recoveries,
        }
        return {
            title(name, batch, self._divisor): operations[name](batch // self._divisor)
            for name, batch in OPERATIONS
        }

    def _measure_connects(self, batch: int) -> Cost:
        driver = self._driver
        return self._measure_steps(self._waves(batch), driver.open, driver.log_in, driver.subscribe)

    def _measure_emits(self, template: str, batch: int) -> Cost:
        # A sample reaches all clients, since a node lists its commits only once it has many rooms.
        work = partial(self._emit_to_all, template, batch)
        return self._measure([work] * SAMPLES, len(self._clients))

    def _measure_presence(self, batch: int) -> Cost:
        return self._measure_steps(self._waves(batch), partial(self._join, "team"))

    def _measure_sessions(self, batch: int) -> Cost:
        def create(client: Client) -> None:
            self._driver.post(client.node, "sessions", json.dumps({"userId": client.user}))

        return self._measure_steps(self._waves(batch), create)

    def _measure_removals(self, batch: int) -> Cost:
        def remove(request: tuple[int, Client]) -> None:
            index, client = request
            route, body = f"rooms/desk:{self._room_of(client)}/leave", {"users": [client.user]}
            self._driver.post(index % self._nodes.count, route, json.dumps(body), _check_removal)

        waves = self._waves(batch)
        self._prepare(partial(self._burst, [it for wave in waves for it in wave], partial(self._join, "desk")))
        return self._measure_steps([list(enumerate(self._deal(wave))) for wave in waves], remove)

    def _measure_recoveries(self, batch: int) -> Cost:
        """Each client misses one event. Outside a cluster, it returns to the same node."""
        self._prepare(partial(self._burst, self._clients, self._driver.disconnect))
        self._driver.poll_for(RECORD_S)
        self._prepare(partial(self._emit_to_all, RECOVERABLE, batch))
        if self._nodes.is_cluster:
            for client in self._clients:
                client.node = (client.node + 1) % self._nodes.count
        return self._measure_steps(self._waves(batch), self._driver.open, self._driver.log_in)

    def _measure_steps(self, waves: Sequence[Sequence[T]], *steps: Callable[[T], None]) -> Cost:
        """Takes a sample from each wave, with one burst for each step of the operation."""

        def run(wave: Sequence[T]) -> None:
            for step in steps:
                self._burst(wave, step)

        return self._measure([partial(run, wave) for wave in waves], len(waves[0]))

    def _measure(self, samples: Sequence[Callable[[], None]], operations: int) -> Cost:
        _, *costs = (self._meter.measure(work, operations, self._slowdown) for work in samples)
        return median_cost(costs)

    def _prepare(self, work: Callable[[], None]) -> None:
        """Runs work like a sample, so that none of it is left for the next, and drops its cost."""
        self._meter.measure(work, 1, self._slowdown)

    def _burst(self, items: Iterable[T], send: Callable[[T], None]) -> None:
        with self._nodes.paused():
            for item in items:
                send(item)
        self._driver.finish()

    def _emit_to_all(self, template: str, batch: int) -> None:
        count = self._nodes.count

        def send(wave: Sequence[Client], node: int) -> None:
            self._driver.emit_batch(node, template, wave[node::count])

        for wave in plan.split(self._deal(self._clients), batch * count):
            self._burst(range(count), partial(send, wave))

    def _join(self, channel: str, client: Client) -> None:
        self._driver.subscribe(client, channel, id=str(self._room_of(client)))

    def _waves(self, batch: int) -> list[Sequence[Client]]:
        return plan.split(self._clients, batch * self._nodes.count)[:SAMPLES]

    def _deal(self, clients: Sequence[Client]) -> list[Client]:
        return plan.deal(clients, self._nodes.count, self._nodes.is_cluster, self._rng)

    def _room_of(self, client: Client) -> int:
        return plan.shared_room(client.number - self._clients[0].number, self._nodes.count, self._nodes.is_cluster)


def title(name: str, batch: int, divisor: int) -> str:
    return f"{name}, batches of {batch // divisor}"


def _check_removal(response: bytes) -> None:
    if json.loads(response).get("sockets") != 1:
        raise Invalid(f"a removal did not find its one socket: {response!r}")
