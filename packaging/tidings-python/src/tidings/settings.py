"""The settings that `Api` and `Emitter` share."""

from __future__ import annotations

import codecs
import os
import ssl
from collections.abc import Sequence

from . import address

# The first name lookup would import this codec. A process that is forked meanwhile would inherit half a module.
codecs.lookup("idna")


def read_addresses(url: str | Sequence[str] | None) -> list[address.Address]:
    """Returns at least one address. Raises `ValueError` if one is invalid."""
    given = url if url is None or isinstance(url, str) else ",".join(url)
    text = address.meant(given) or address.meant(os.environ.get("TIDINGS_URL")) or "http://127.0.0.1:8081"
    addresses = [address.read(item) for item in map(address.meant, text.split(",")) if item]
    if not addresses:
        raise ValueError("the list of Tidings nodes has no address")
    return list(dict.fromkeys(addresses))


def read_key(key: str | None) -> str:
    """Returns the API key without a line ending. Quotes stay, as they do in the node's own variable."""
    return (key or os.environ.get("TIDINGS_API_KEY") or "").strip("\r\n")


def read_ca(ca: str | os.PathLike[str] | None) -> str | None:
    """Returns the path of a CA file. Raises `ValueError` if it cannot be loaded."""
    if ca is None:
        return None
    path = os.fspath(ca)
    try:
        ssl.create_default_context(cafile=path)
    except OSError as error:
        raise ValueError(f"the CA file {path!r} cannot be used: {error}") from None
    return path
