"""Loads of all kinds, for profile-guided optimisation: `packaging/train` runs them against a build that counts calls.
Its figures mean nothing."""

from ..session import Session
from . import chat, cluster, connect, fanout, idle, kept, link, quotes, users


def suite(session: Session) -> None:
    """Every busy path. Nothing is learned from a load that failed."""
    session.measure(fanout.paced(session.seconds))
    # The compiler goes by counts: beside millions of deliveries, a few thousand emits would be taken for rare.
    session.measure(cluster.across(1, 4000, 6 * session.seconds))
    # Emits that come alone take a way of their own.
    session.measure(cluster.across(1, 700, 8 * session.seconds))
    session.measure(kept.emits(kept.RATE, session.seconds))
    session.measure(kept.emits(0, session.seconds))
    # Only the chat has recoveries, large records and offsets with many slots.
    session.measure(chat.training(18 * session.seconds))
    for part in (link, quotes, users, connect, idle):
        part.suite(session)
    failures = [failure for result in session.results for failure in result.failures()]
    if failures:
        raise ValueError(f"not all was trained: {failures}")
