"""The HTTP API of a node."""

from __future__ import annotations

import json
import selectors
import ssl
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPSConnection
from typing import Any

from .address import Address
from .diagnosis import address_hint, describe_network_error, key_hint
from .failover import Failure
from .sockets import shut_down

ANSWER = 20.0
"""Seconds that a node may take for an answer. It gives up itself long before."""


class RequestError(Exception):
    """A request got no response."""

    def __init__(self, message: str, failure: Failure) -> None:
        super().__init__(message)
        self.failure = failure


@dataclass(frozen=True)
class Answer:
    """What a node answered to a list of emits."""

    status: int
    results: list[dict[str, Any]] | None
    """One for each emit, if the list was taken."""
    code: str
    """The error code, unless the response is from a proxy."""
    message: str
    """What it complained of."""
    hint: str
    """What may be wrong with the address or the key, if it is that."""
    after: float
    """When to come again, in seconds, if it said so."""
    is_cut_off: bool
    """Whether the node lacks a quorum that other nodes may have."""


class Node:
    """A node, over one connection that is kept."""

    def __init__(self, address: Address, key: str, ca: str | None) -> None:
        self._address = address
        self._key = key
        self._ca = ca
        self._connection: HTTPConnection | None = None
        self._path = f"{address.path}/api/v1/emit/batch"
        self._headers = {"Authorization": f"Bearer {key}", "Content-Type": "application/json", "Tidings-Cancel-On-Close": "true"}

    def post(self, emits: Sequence[str], connect_timeout: float, timeout: float) -> Answer:
        """Sends emits, each as JSON. Raises `RequestError` if there is no answer."""
        is_connected = False
        try:
            if self._connection is None:
                self._connection = self._connect()
            if not _is_reusable(self._connection):
                self.close()
                self._connection.timeout = min(connect_timeout, timeout)
                self._connection.connect()
            is_connected = True
            self._connection.sock.settimeout(timeout)
            return self._answer(self._connection, emits)
        except Exception as error:
            if self._connection is not None:
                shut_down(self._connection.sock)
            self.close()
            failure = Failure("no_response" if is_connected else "connection_failed", isinstance(error, TimeoutError))
            raise RequestError(f"{self._address}: {describe_network_error(error)}", failure) from error

    def close(self) -> None:
        """Closes the connection. The next request opens a new one."""
        if self._connection is not None:
            self._connection.close()

    def _connect(self) -> HTTPConnection:
        host, port = self._address.host, self._address.port
        if not self._address.is_secure:
            return HTTPConnection(host, port)
        context = ssl.create_default_context(cafile=self._ca)
        return HTTPSConnection(host, port, context=context)

    def _answer(self, connection: HTTPConnection, emits: Sequence[str]) -> Answer:
        # A node rejects an oversized body and closes the connection without reading it all. Its response is still there.
        with suppress(ConnectionError, ssl.SSLEOFError):
            connection.request("POST", self._path, f"[{','.join(emits)}]".encode(), self._headers)
        response = connection.getresponse()
        after = response.headers.get("Retry-After", "")
        results, code, message = _read(response.read(), len(emits))
        hint = "" if results is not None else self._hint(response.status, message)
        is_cut_off = "Tidings-Cut-Off" in response.headers
        return Answer(response.status, results, code, message, hint, float(after) if after.isdigit() else 0.0, is_cut_off)

    def _hint(self, status: int, message: str) -> str:
        is_wrong_address = status == 404 or (status < 500 and not message)
        return key_hint(status, self._key) or (address_hint(str(self._address)) if is_wrong_address else "")


def _is_reusable(connection: HTTPConnection) -> bool:
    """Returns whether an idle connection is open. It becomes readable when the other side closes it."""
    if connection.sock is None:
        return False
    with selectors.DefaultSelector() as selector:
        selector.register(connection.sock, selectors.EVENT_READ)
        return not selector.select(0)


def _read(text: bytes, count: int) -> tuple[list[dict[str, Any]] | None, str, str]:
    try:
        body = json.loads(text)
        results, error = body.get("results"), body.get("error", {})
        is_complete = isinstance(results, list) and len(results) == count
        return results if is_complete else None, error.get("code", ""), error.get("message", "")
    except (ValueError, AttributeError):
        # A proxy answered.
        return None, "", ""
