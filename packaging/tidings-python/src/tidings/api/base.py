"""The settings of `Api` and `AsyncApi`."""

from __future__ import annotations

import os
import ssl
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Generic, TypeVar

from .. import settings
from ..encoding import Encoder
from ..process import PerProcess
from .retries import SharedState
from .routes import Routes

MAX_TIMEOUT_SECONDS = 120
"""How long a node recognizes a retry by its id."""

TransportType = TypeVar("TransportType")


class BaseApi(ABC, Generic[TransportType]):
    def __init__(
        self,
        url: str | Sequence[str] | None = None,
        key: str | None = None,
        *,
        timeout: float = 20.0,
        ca: str | os.PathLike[str] | None = None,
        encoder: Encoder | None = None,
    ) -> None:
        """Raises `ValueError` if an option is invalid.

        `url` names the nodes' private listeners, as a list or with commas, and defaults to `TIDINGS_URL`. `key`
        defaults to `TIDINGS_API_KEY`. `timeout` is how many seconds a call may take with all its retries. `ca` and
        `encoder` are as for `Emitter`.
        """
        create_transport = self._import_transport()
        addresses = settings.read_addresses(url)
        api_key, ca_file = settings.read_key(key), settings.read_ca(ca)
        if not (api_key.isascii() and api_key.isprintable()):
            raise ValueError("the API key must consist of printable ASCII characters")
        if not 0 < timeout <= MAX_TIMEOUT_SECONDS:
            raise ValueError(f"timeout must be above 0, and at most {MAX_TIMEOUT_SECONDS} seconds")
        # Loading the system's certificates takes longer than a request.
        uses_tls = any(address.is_secure for address in addresses)
        tls = ssl.create_default_context(cafile=ca_file) if uses_tls else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._timeout = timeout
        self._shared = SharedState([str(address) for address in addresses])
        self._routes = Routes(encoder)
        self._transport = PerProcess(lambda: create_transport(api_key, tls))
        # httpx imports more on first use, which must not race with a fork in another thread.
        self._transport.get()

    @staticmethod
    @abstractmethod
    def _import_transport() -> Callable[[str, ssl.SSLContext], TransportType]:
        """Imports httpx only now, since the rest of the package works without it."""
