"""Whom an event is for."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any
from uuid import UUID

from .ids import describe_invalid, format_id, is_record

Take = Callable[[str, Mapping[str, Any]], None]
"""Takes an emit: what it is called, and what the HTTP API is told. The field `invalid` is a reason to drop it."""


class Target:
    """Clients that an event is for. Each step gives another target and leaves this one as it is."""

    def __init__(
        self,
        take: Take,
        fields: Mapping[str, Any] | None = None,
        rooms: tuple[str, ...] | None = None,
        exceptions: tuple[str, ...] = (),
    ) -> None:
        self._take = take
        self._fields = fields or {}
        # None for a broadcast. An empty tuple selects nobody.
        self._rooms = rooms
        self._exceptions = exceptions

    def to(self, rooms: str | Iterable[str]) -> Target:
        """Only members of these rooms, besides those that were named before."""
        return Target(self._take, self._fields, (self._rooms or ()) + _names(rooms), self._exceptions)

    def user(self, user_id: str | int | UUID | Iterable[str | int | UUID]) -> Target:
        """One user or several, on all devices."""
        values = (user_id,) if is_record(user_id) else _names(user_id)
        names = [format_id(value) or "" for value in values]
        target = self.to(f"user:{name}" for name in names)
        return target if all(names) else target._with(invalid=describe_invalid("a user id", values[names.index("")]))

    def except_(self, rooms: str | Iterable[str]) -> Target:
        """Nobody in these rooms."""
        return Target(self._take, self._fields, self._rooms, self._exceptions + _names(rooms))

    def of(self, namespace: str) -> Target:
        """Clients of another namespace."""
        if not hasattr(namespace, "startswith") or isinstance(namespace, (bytes, bytearray)):
            return self._with(invalid=describe_invalid("a namespace", namespace))
        name = namespace if namespace.startswith("/") else f"/{namespace}"
        return self._with(namespace=name)

    def volatile(self) -> Target:
        """The event may be dropped for a client that cannot take it now."""
        return self._with(volatile=True)

    def emit(self, event: str, *args: Any) -> None:
        """Sends an event. Never raises, and never waits."""
        if self._rooms == ():
            return
        fields = {**self._fields, "event": event, "args": args}
        if self._rooms:
            fields["rooms"] = self._rooms
        else:
            fields["broadcast"] = True
        if self._exceptions:
            fields["except"] = self._exceptions
        self._take(event, fields)

    def _with(self, **fields: Any) -> Target:
        return Target(self._take, {**self._fields, **fields}, self._rooms, self._exceptions)


def _names(rooms: object) -> tuple[Any, ...]:
    # What is no name at all is for the node to refuse: a call never raises.
    if isinstance(rooms, (str, bytes, bytearray, memoryview)) or not isinstance(rooms, Iterable):
        return (rooms,)
    return tuple(rooms)
