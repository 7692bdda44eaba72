"""HTTP and WebSocket framing for the readers of a `Poller`, and checks of the nodes' replies."""

import re
from collections.abc import Generator

from .load import Invalid
from .memory.client import ACK
from .memory.transports import LENGTH_16, PATH, UPGRADE_HEADERS

END_OF_HEAD = b"\r\n\r\n"
CONTENT_LENGTH = re.compile(rb"content-length: *(\d+)", re.IGNORECASE)


def encode_head(request: str, headers: dict[str, str]) -> bytes:
    fields = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    return f"{request} HTTP/1.1\r\nHost: localhost\r\n{fields}\r\n".encode()


UPGRADE = encode_head(f"GET {PATH}websocket", UPGRADE_HEADERS)


def read_head(status: bytes) -> Generator[None, bytes, tuple[bytes, bytes]]:
    """Returns the head of a response whose status begins like this, and the bytes after it."""
    buffer = b""
    while END_OF_HEAD not in buffer:
        buffer += yield
    if not buffer.startswith(b"HTTP/1.1 " + status):
        raise Invalid(f"expected status {status.decode():x<3}, got {buffer!r}")
    head, _, rest = buffer.partition(END_OF_HEAD)
    return head, rest


def read_body() -> Generator[None, bytes, bytes]:
    """Returns the body of a successful response."""
    head, body = yield from read_head(b"2")
    length = int(CONTENT_LENGTH.findall(head)[0])
    while len(body) < length:
        body += yield
    return body


def split_frame(buffer: bytes) -> tuple[bytes, bytes] | None:
    """Returns the payload of a complete frame of less than 64 KiB, and the bytes after it."""
    if len(buffer) < 2:
        return None
    start, length = 2, buffer[1]
    if length == LENGTH_16:
        start, length = 4, int.from_bytes(buffer[2:4], "big")
    end = start + length
    return (buffer[start:end], buffer[end:]) if len(buffer) >= end else None


def is_subscribed(packet: bytes) -> bool:
    """Whether a packet acknowledges a subscription to all its rooms."""
    return packet.startswith(ACK) and b'"ok":true' in packet and b'"rejected":[]' in packet


def check_results(body: bytes) -> None:
    """Raises `Invalid` if the API reports an error, an event not kept or a node not reached."""
    for failure in (b'"error"', b'"kept":false', b'"unreachable":["'):
        if (start := body.find(failure)) >= 0:
            raise Invalid(f"a request failed: {body[start : start + 200]!r}")
