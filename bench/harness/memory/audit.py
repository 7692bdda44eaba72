"""Compares the events that a client received with the emits that were accepted."""

import math
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import pairwise


@dataclass
class Subscription:
    """A client's membership of one room. It spans recoveries, and ends at `recovered: false`."""

    room: str
    acknowledged_at: float = math.inf
    has_ended: bool = False
    # Sequence numbers in order of arrival.
    received: list[int] = field(default_factory=list)


def count_faults(subscription: Subscription, accepted: Mapping[int, float]) -> Counter[str]:
    """Counts the events that were silently `lost`, `duplicated` or `reordered`.

    `accepted` maps the sequence number of each accepted emit to the time when it was sent. The
    outcome of other emits is unknown: they may arrive at any time, but only once.
    """
    unique = dict.fromkeys(subscription.received)
    received = [number for number in unique if number in accepted]
    first = min(received, default=math.inf)
    last = max(received, default=-1) if subscription.has_ended else math.inf
    expected = {
        number
        for number, sent_at in accepted.items()
        if (number > first or sent_at > subscription.acknowledged_at) and number <= last
    }
    return Counter(
        lost=len(expected - unique.keys()),
        duplicated=len(subscription.received) - len(unique),
        reordered=sum(later < earlier for earlier, later in pairwise(received)),
    )
