"""Ends the connection of a request that was given up."""

from __future__ import annotations

import socket
from contextlib import suppress


def shut_down(connection: socket.socket | None) -> None:
    """Lets the node see the end. After `close` alone, it sees none while a forked process has a copy of the socket."""
    if connection is not None:
        with suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)
