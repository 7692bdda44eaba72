"""The HTTP API of a node."""

from __future__ import annotations

import json
import ssl
from collections.abc import Sequence
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any

from .address import Address

ANSWER = 20.0
"""Seconds that a node may take for an answer. It gives up itself long before."""


@dataclass(frozen=True)
class Answer:
    """What a node answered to a list of emits."""

    status: int
    results: list[dict[str, Any]] | None
    """One for each emit, if the list was taken."""
    message: str
    """What it complained of."""
    hint: str
    """What may be wrong with the address or the key, if it is that."""
    after: float
    """When to come again, in seconds, if it said so."""


class Node:
    """A node, over one connection that is kept."""

    def __init__(self, address: Address, key: str, ca: str | None) -> None:
        self._address = address
        self._key = key
        self._ca = ca
        self._connection: HTTPConnection | None = None
        self._path = f"{address.path}/api/v1/emit/batch"
        self._headers = {"Authorization": f"Bearer {key}", "Content-Type": "application/json"}

    def post(self, emits: Sequence[str]) -> Answer:
        """Sends emits, each as JSON. Raises `OSError` if there is no answer."""
        body = f"[{','.join(emits)}]".encode()
        try:
            if self._connection is None:
                self._connection = self._connect()
            # The node ends connections on which nothing was said for a while.
            if self._connection.sock is not None:
                try:
                    return self._answer(self._connection, body)
                except OSError:
                    pass
            return self._answer(self._connection, body)
        except OSError as error:
            raise OSError(f"{self._address}: {_why(str(error))}") from error

    def _connect(self) -> HTTPConnection:
        host, port = self._address.host, self._address.port
        if not self._address.is_secure:
            return HTTPConnection(host, port, timeout=ANSWER)
        context = ssl.create_default_context(cafile=self._ca)
        return HTTPSConnection(host, port, timeout=ANSWER, context=context)

    def _answer(self, connection: HTTPConnection, body: bytes) -> Answer:
        try:
            connection.request("POST", self._path, body, self._headers)
            response = connection.getresponse()
            text = response.read()
        except (OSError, HTTPException, ValueError) as error:
            # `ValueError`: the key cannot stand in a header.
            connection.close()
            raise OSError(str(error) or type(error).__name__) from error
        after = response.headers.get("Retry-After", "")
        results, message = _read(text)
        hint = "" if results is not None else self._hint(response.status, message)
        return Answer(response.status, results, message, hint, float(after) if after.isdigit() else 0.0)

    def _hint(self, status: int, message: str) -> str:
        if status == 401 and self._key[:1] in ("'", '"'):
            return "remove the quotes around the API key"
        if status == 404 or (status < 500 and not message):
            return f"is {self._address} its private listener, by default at port 8081?"
        return ""


def _why(error: str) -> str:
    if "WRONG_VERSION_NUMBER" in error:
        return "the listener does not use TLS: use http://"
    # An alert of TLS, where a status was expected.
    return "the listener requires TLS: use https://" if error.startswith("\x15\x03") else error


def _read(text: bytes) -> tuple[list[dict[str, Any]] | None, str]:
    try:
        body = json.loads(text)
        return body.get("results"), body.get("error", {}).get("message", "")
    except (ValueError, AttributeError):
        # A proxy answered.
        return None, ""
