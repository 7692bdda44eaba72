"""What an application sends."""

from __future__ import annotations

import os
import secrets
import weakref
from collections.abc import Callable, Mapping, Sequence
from typing import Any
from urllib.parse import quote

from . import settings
from .encoding import Encoder, Serializer
from .ids import describe_invalid, format_id
from .node import Node
from .process import PerProcess, is_without_threads
from .queue import LENT, Queue
from .reports import Dropped, EventLabel, Reporter, log
from .target import Target


class Emitter(Target):
    """Sends events in their order. No call raises or waits, also within asyncio.

    `url` lists the nodes' private listeners; else `TIDINGS_URL`; else `http://127.0.0.1:8081`. `key`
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
        url: str | Sequence[str] | None = None,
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
        addresses, api_key, ca_file = settings.read_addresses(url), settings.read_key(key), settings.read_ca(ca)
        common_fields = {} if application is None else {"application": application}
        serializer = self._serializer = Serializer(encoder)

        # Neither function refers to `self`, so that a discarded emitter is finalized at once.
        def create_queue() -> Queue:
            _warn_if_without_threads()
            nodes = {str(address): Node(address, api_key, ca_file) for address in addresses}
            return Queue(nodes, Reporter(on_dropped, on_trouble), queue, patience)

        def push(event: str, fields: Mapping[str, Any]) -> None:
            label = EventLabel(event, fields.get("rooms", ()), fields.get("path"))
            if reason := fields.get("invalid"):
                return queues.get().reject(label, reason)
            # An id that has nothing from before cannot be another process's, whatever that was copied from.
            try:
                text = serializer.dumps({**fields, **common_fields, "id": secrets.token_urlsafe(12)})
            except Exception as error:  # The application's encoder may raise anything.
                return queues.get().reject(label, f"cannot encode the event as JSON: {error}")
            queues.get().push(label, text)

        # Made with the first event, as gevent may have changed by then what it is made of.
        queues = self._queue = PerProcess(create_queue)
        super().__init__(push)
        # Targets hold `push` too, and can outlive the emitter.
        weakref.finalize(push, _discard, weakref.ref(queues)).atexit = False

    def flush(self, timeout: float | None = None) -> bool:
        """Waits until each earlier event has arrived or was dropped. Returns false on timeout, and after a drop.

        A drop counts until a flush has waited for that event and another one is emitted.
        """
        queue = self._queue.made()
        return queue is None or queue.flush(timeout)

    async def flushed(self, timeout: float | None = None) -> bool:
        """The same within asyncio."""
        queue = self._queue.made()
        return queue is None or await queue.flushed(timeout)

    def emit_portfolio_update(self, user_id: str, data: Any) -> None:
        """A user's portfolio has changed: `portfolio:updated`."""
        self._call("portfolio:updated", ("users", user_id, "portfolio"), data)

    def emit_trade_executed(self, user_id: str, trade: Any) -> None:
        """A user's order was carried out: `trade:executed`."""
        self._call("trade:executed", ("users", user_id, "trades", "executed"), trade)

    def emit_trade_failed(self, user_id: str, error: Any) -> None:
        """A user's order has failed: `trade:failed`. The user sees an exception's class name and message."""
        if isinstance(error, BaseException):
            try:
                self._serializer.dumps(error)
            except Exception:
                error = {"name": type(error).__name__, "message": str(error)}
        self._call("trade:failed", ("users", user_id, "trades", "failed"), error)

    def emit_watchlist_quote(self, user_id: str, symbol: str, data: Mapping[str, Any]) -> None:
        """A quote for one user: `watchlist:quote`."""
        self._call("watchlist:quote", ("users", user_id, "quotes", symbol), data)

    def emit_quote(self, symbol: str, data: Mapping[str, Any]) -> None:
        """A quote for all who watch the symbol: `watchlist:quote`."""
        self._call("watchlist:quote", ("quotes", symbol), data)

    def _call(self, event: str, steps: tuple[str, ...], data: Any) -> None:
        names = [format_id(step, str) for step in steps]
        path = "/".join(quote(name or "", safe="", errors="replace") for name in names)
        fields = {"path": f"/api/v1/{path}", "data": data}
        if None in names:
            fields["invalid"] = describe_invalid("a user id or symbol", steps[names.index(None)])
        self._take(event, fields)


def _discard(reference: weakref.ref[PerProcess[Queue]]) -> None:
    # Weak, because a listener in the queue may refer to the emitter, which would then never be collected.
    if (queues := reference()) and (queue := queues.made()):
        queue.discard()


def _warn_if_without_threads() -> None:
    if is_without_threads():
        log.warning(
            "uWSGI runs no threads, so each emit waits for the node, up to %g s, and retries wait for the next "
            "request: set `enable-threads = true` in its configuration",
            LENT[0],
        )
