"""Compares the events that a user received with the emits that were addressed to them."""

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from itertools import chain

from .workload import Emit

FAULTS = ("lost", "duplicated", "reordered", "unexpected", "duplicated_typing")
# Without this limit, one `recovered: false` would excuse all earlier losses of a long run.
EXCUSED_S = 180


def count_faults(
    user: int,
    connections: Sequence[Sequence[int]],
    addressed: Mapping[int, Emit],
    subscribed_at: float,
    past_subscriptions: Sequence[tuple[float, float]],
) -> Counter[str]:
    """Counts each of `FAULTS`, given the numbers of the emits that each connection received.

    An accepted message must arrive if it was sent after the user's latest subscription, or during
    a past one and over `EXCUSED_S` before its end. Other messages and typing events may be missing.
    """
    arrivals = Counter(chain.from_iterable(connections))
    expected = [addressed[number] for number in arrivals if number in addressed]
    missing = (it for it in addressed.values() if it.number not in arrivals and _is_stored(it))
    spans = [*past_subscriptions, (subscribed_at, math.inf)]
    # A mention arrives through either of its rooms, so it has no order for the mentioned user.
    ordered = (it for it in expected if _is_stored(it) and it.mentioned != user)
    return Counter(
        lost=sum(start < it.sent_at < end - EXCUSED_S for it in missing for start, end in spans),
        duplicated=sum(arrivals[it.number] - 1 for it in expected if it.is_message),
        reordered=_count_overtaken(ordered),
        unexpected=len(arrivals) - len(expected),
        duplicated_typing=sum(_count_typing_repeats(it, addressed) for it in connections),
    )


def count_reconnect_repeats(
    connections: Sequence[Sequence[int]], addressed: Mapping[int, Emit]
) -> int:
    """Counts the typing events that an earlier connection had received too, which is no fault."""
    return _count_typing_repeats((number for it in connections for number in set(it)), addressed)


def _count_typing_repeats(received: Iterable[int], addressed: Mapping[int, Emit]) -> int:
    typing = [it for it in received if it in addressed and not addressed[it].is_message]
    return len(typing) - len(set(typing))


def _is_stored(emit: Emit) -> bool:
    return emit.is_message and emit.is_accepted


def _count_overtaken(messages: Iterable[Emit]) -> int:
    """Counts the messages that follow one of their room that was sent after their response."""
    overtaken = 0
    latest_sent_at: dict[int, float] = {}
    for message in messages:
        latest = latest_sent_at.get(message.room, message.sent_at)
        overtaken += message.accepted_at < latest
        latest_sent_at[message.room] = max(latest, message.sent_at)
    return overtaken
