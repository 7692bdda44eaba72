"""What an application sends."""

from __future__ import annotations

import asyncio
import atexit
import logging
import os
import secrets
import ssl
from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import quote

from . import address
from .encoding import Encoder, Serializer
from .node import Node
from .process import PerProcess, at_end_of_worker, is_without_threads
from .queue import LENT, Dropped, Listener, Queue
from .target import Target

AT_EXIT = 10.0
"""Seconds for which the end of the process waits for events that the node has not taken."""

log = logging.getLogger("tidings")


class Emitter(Target):
    """Sends events in their order. No call raises or waits, also within asyncio.

    `url` is the address of the node's private listener; else `TIDINGS_URL`; else `http://127.0.0.1:8081`. `key`
    is an API key with the scope `emit`; else `TIDINGS_API_KEY`. `ca` is a PEM file with the authorities that may
    vouch for a node at `https://`; else the system's may. Raises `ValueError` if the address or the file is none.

    With `application`, events reach only the clients of the Socket.IO servers that have this name.

    `encoder` converts values that JSON lacks: a function like `default` of `json.dumps`, or a `json.JSONEncoder`
    subclass. Dates, times, `Decimal` and `UUID` need none.

    Up to `queue` events may wait for the node, each for `patience` seconds; the node knows repeats for 120. Each
    process that this one forks has a queue and a connection of its own.

    `on_dropped` hears of each event that was given up, `on_trouble` of what keeps the node from taking any, once
    for each new reason; both are called from a thread of the emitter's. Without them the log `tidings` warns.
    """

    def __init__(
        self,
        url: str | None = None,
        key: str | None = None,
        *,
        ca: str | os.PathLike[str] | None = None,
        application: str | None = None,
        encoder: Encoder | None = None,
        queue: int = 10_000,
        patience: float = 100.0,
        on_dropped: Callable[[Dropped], None] | None = None,
        on_trouble: Callable[[str], None] | None = None,
    ) -> None:
        super().__init__(self._push)
        given = address.meant(url) or address.meant(os.environ.get("TIDINGS_URL")) or "http://127.0.0.1:8081"
        # Linked servers read the same variable, which names all nodes to them.
        self._address = address.read(given.split(",")[0])
        # No header can carry the end of a line. Quotes count for the node, too.
        self._key = (key or os.environ.get("TIDINGS_API_KEY") or "").strip("\r\n")
        self._ca = None if ca is None else _readable(os.fspath(ca))
        self._common_fields = {} if application is None else {"application": application}
        self._serializer = Serializer(encoder)
        self._limits = (queue, patience)
        self._on_dropped = on_dropped or _warn_of_dropped
        self._on_trouble = on_trouble or log.warning
        self._complaint = ""
        # Made with the first event, as gevent may have changed by then what it is made of.
        self._queue = PerProcess(self._begin)
        atexit.register(self.flush, AT_EXIT)

    def flush(self, timeout: float | None = None) -> bool:
        """Waits until all that was sent before has arrived or was given up; false if the time is over first."""
        queue = self._queue.made()
        return queue is None or queue.flush(timeout)

    async def flushed(self, timeout: float | None = None) -> bool:
        """The same within asyncio."""
        return await asyncio.to_thread(self.flush, timeout)

    def emit_portfolio_update(self, user_id: str, data: Any) -> None:
        """A user's portfolio has changed: `portfolio:updated`."""
        self._call("portfolio:updated", ("users", user_id, "portfolio"), data)

    def emit_trade_executed(self, user_id: str, trade: Any) -> None:
        """A user's order was carried out: `trade:executed`."""
        self._call("trade:executed", ("users", user_id, "trades", "executed"), trade)

    def emit_trade_failed(self, user_id: str, error: Any) -> None:
        """A user's order has failed: `trade:failed`."""
        self._call("trade:failed", ("users", user_id, "trades", "failed"), error)

    def emit_watchlist_quote(self, user_id: str, symbol: str, data: Mapping[str, Any]) -> None:
        """A quote for one user: `watchlist:quote`."""
        self._call("watchlist:quote", ("users", user_id, "quotes", symbol), data)

    def emit_quote(self, symbol: str, data: Mapping[str, Any]) -> None:
        """A quote for all who watch the symbol: `watchlist:quote`."""
        self._call("watchlist:quote", ("quotes", symbol), data)

    def _begin(self) -> Queue:
        self._complaint = ""
        at_end_of_worker(lambda: self.flush(AT_EXIT))
        if is_without_threads():
            log.warning(
                "uWSGI runs no threads, so each emit waits for the node, up to %g s, and retries wait for the next "
                "request: set `enable-threads = true` in its configuration",
                LENT[0],
            )
        node = Node(self._address, self._key, self._ca)
        listener = Listener(self._dropped, self._trouble, self._well)
        return Queue(node, listener, *self._limits)

    def _call(self, event: str, steps: tuple[str, ...], data: Any) -> None:
        path = "/".join(quote(str(step), safe="", errors="replace") for step in steps)
        self._push(event, {"path": f"/api/v1/{path}", "data": data})

    def _push(self, event: str, fields: Mapping[str, Any]) -> None:
        # An id that has nothing from before cannot be another process's, whatever that was copied from.
        try:
            text = self._serializer.dumps({**fields, **self._common_fields, "id": secrets.token_urlsafe(12)})
        except Exception as error:  # The application's encoder may raise anything.
            return self._dropped(Dropped(event, f"cannot encode the event as JSON: {error}"))
        self._queue.get().push(event, text)

    def _dropped(self, dropped: Dropped) -> None:
        _tell(self._on_dropped, dropped)

    def _trouble(self, message: str) -> None:
        if message != self._complaint:
            self._complaint = message
            _tell(self._on_trouble, message)

    def _well(self) -> None:
        self._complaint = ""


def _readable(ca: str) -> str:
    try:
        ssl.create_default_context(cafile=ca)
    except OSError as error:
        raise ValueError(f"the CA file {ca!r} cannot be used: {error}") from None
    return ca


def _warn_of_dropped(dropped: Dropped) -> None:
    log.warning("%s was dropped: %s", dropped.event, dropped.reason)


def _tell(listener: Callable[..., object], about: object) -> None:
    """Calls a listener of the application; what that raises must not stop what follows."""
    try:
        listener(about)
    except Exception:
        log.exception("a listener raised an exception")
