"""Reports an emitter's problems to the application."""

from __future__ import annotations

import logging
import reprlib
from collections.abc import Callable
from dataclasses import dataclass, field

log = logging.getLogger("tidings")


@dataclass(frozen=True)
class Dropped:
    """An event that was given up, or that a node has accepted without keeping it."""

    event: str
    reason: str
    # Not compared, so that a report stays hashable whatever the application passed as a room.
    rooms: tuple[str, ...] = field(default=(), compare=False)
    """The event's rooms, with `user:ID` for a user. Empty for a broadcast or a trading route."""
    path: str | None = field(default=None, compare=False)
    """The trading route, from which the node derives the room."""


@dataclass(frozen=True)
class EventLabel:
    """Identifies an event in a report."""

    event: str
    rooms: tuple[str, ...]
    path: str | None


class Reporter:
    """Calls the application's listeners, or else logs warnings."""

    def __init__(self, on_dropped: Callable[[Dropped], None] | None, on_trouble: Callable[[str], None] | None) -> None:
        self._on_dropped = on_dropped or _log_dropped
        self._on_trouble = on_trouble or log.warning
        self._last_errors: dict[str, str] = {}

    def report_dropped(self, label: EventLabel, reason: str) -> None:
        _call_listener(self._on_dropped, Dropped(label.event, reason, label.rooms, label.path))

    def report_trouble(self, address: str, message: str) -> None:
        """Reports an error, unless it is already the last one of an address."""
        is_reported = message in self._last_errors.values()
        self._last_errors[address] = message
        if not is_reported:
            _call_listener(self._on_trouble, message)

    def clear_trouble(self) -> None:
        self._last_errors.clear()


def _log_dropped(dropped: Dropped) -> None:
    shortener = reprlib.Repr()
    shortener.maxstring = 200
    target = f"rooms {shortener.repr(list(dropped.rooms))}" if dropped.rooms else dropped.path
    log.warning("%s was dropped: %s%s", dropped.event, dropped.reason, f" ({target})" if target else "")


def _call_listener(listener: Callable[..., object], argument: object) -> None:
    try:
        listener(argument)
    except Exception:
        log.exception("a listener raised an exception")
