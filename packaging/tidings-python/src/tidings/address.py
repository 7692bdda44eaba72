"""Where a node is, as people write it."""

from __future__ import annotations

import re
from dataclasses import dataclass
from urllib.parse import urlsplit


@dataclass(frozen=True)
class Address:
    """The address of a node's HTTP API."""

    is_secure: bool
    """Whether it speaks TLS."""
    host: str
    port: int | None
    path: str
    """What a proxy has before `/api/v1`."""

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        port = "" if self.port is None else f":{self.port}"
        return f"http{'s' * self.is_secure}://{host}{port}{self.path}"


def read(url: str) -> Address:
    """Reads the URL of a node. Raises `ValueError` with the reason if it is none."""
    try:
        # What has no scheme would have its host taken for one.
        parts = urlsplit(url if "://" in url else f"http://{url}")
        host, port = parts.hostname or "", parts.port
    except ValueError:
        host, port = "", None
    if not host or re.search(r"[\s\"'<>\\^`{|}]", host):
        raise _wrong(url, "it must be a URL such as http://127.0.0.1:8081; put an IPv6 address in brackets")
    if parts.scheme not in ("http", "https"):
        raise _wrong(url, "it must begin with http:// or https://")
    path = parts.path.rstrip("/").removesuffix("/api/v1")
    return Address(parts.scheme == "https", host, port, path)


def meant(value: str | None) -> str:
    """A setting without the white space and quotes that `docker run --env-file` leaves around it."""
    value = (value or "").strip()
    if len(value) > 1 and value[0] in "\"'" and value[0] == value[-1]:
        return value[1:-1].strip()
    return value


def _wrong(url: str, why: str) -> ValueError:
    shown = re.sub(r"//[^/@]*@", "//***@", url)
    return ValueError(f"the address of the Tidings node is {shown!r}: {why}")
