"""Tests of the client's WebSocket parser."""

import unittest

from .client import Link

LONG = b'42["' + b"x" * 295 + b'"]'
STREAM = (
    b"HTTP/1.1 101 Switching Protocols\r\n\r\n\x81\x030{}"
    + (b"\x81\x7e" + len(LONG).to_bytes(2, "big") + LONG)
    + (b"\x81\x7f" + len(LONG).to_bytes(8, "big") + LONG)
    + b"\x01\x0342[\x80\x021]"
)


class LinkTest(unittest.TestCase):
    def test_reads_may_end_anywhere(self):
        for size in range(1, len(STREAM) + 1):
            events = []
            link = Link(events.append)
            for start in range(0, len(STREAM), size):
                chunk = STREAM[start : start + size]
                link.get_buffer(-1)[: len(chunk)] = chunk
                link.buffer_updated(len(chunk))
            self.assertEqual(link.replies.get_nowait(), b"0{}")
            self.assertEqual(events, [LONG, LONG, b"42[1]"])
