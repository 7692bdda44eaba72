"""Who gets which request, and when. In every list, item `n` belongs to node `n % nodes`."""

import math
from collections import Counter
from collections.abc import Iterable, Sequence
from random import Random
from typing import TypeVar

T = TypeVar("T")

ROOM_MEMBERS = 4


def split(items: Sequence[T], size: int) -> list[Sequence[T]]:
    return [items[start : start + size] for start in range(0, len(items), size)]


def deal(users: Sequence[T], nodes: int, is_cluster: bool, rng: Random) -> list[T]:
    """Shuffles the users that requests address. An unconnected node keeps its own."""
    dealt = list(users)
    islands = 1 if is_cluster else nodes
    for first in range(islands):
        island = dealt[first::islands]
        dealt[first::islands] = rng.sample(island, len(island))
    return dealt


def shared_room(user: int, nodes: int, is_cluster: bool) -> int:
    """Returns the number of a user's room of four, which spans as many nodes as it can."""
    return (user if is_cluster else user // nodes) // ROOM_MEMBERS


def arrivals(per_node: int, nodes: int, seconds: float, rng: Random) -> list[tuple[float, int]]:
    """Returns a random time for each item, with the item's index, in order of time."""
    return sorted((rng.uniform(0, seconds), index) for index in range(per_node * nodes))


def percentile(values: Sequence[float], percent: int) -> float:
    """Returns the smallest value that so many percent of the values do not exceed."""
    return sorted(values)[math.ceil(len(values) * percent / 100) - 1]


def compare_deliveries(expected: Iterable[T], received: Iterable[T]) -> str | None:
    """Describes how the deliveries differ from the expected ones, if they do."""
    wanted, got = Counter(expected), Counter(received)
    if wanted == got:
        return None
    missing, surplus = (wanted - got).total(), (got - wanted).total()
    return f"events: {missing} missing, {surplus} repeated or misdelivered"
