"""Values that a node accepts and `json.loads` refuses. hooks.mjs supplies the node, a client and a hook request."""

import json
import math
import os
import random
import unittest
from collections.abc import Callable
from typing import Any

from tidings import Api, verify_hook


def describe(parse: Callable[[str], Any], text: str) -> str:
    try:
        return repr(parse(text))
    except ValueError:
        return "invalid"


class Decoding(unittest.TestCase):
    def assert_values(self, values: list[Any]) -> None:
        number, nested = values
        for _ in range(995):
            [nested] = nested
        self.assertEqual((number, nested), (math.inf, {"a": 1}))

    def test_hook_request(self) -> None:
        [event] = verify_hook(os.environ["BODY"], os.environ["SIGNATURE"], os.environ["SECRET"])
        self.assert_values(event["args"])

    def test_history(self) -> None:
        with Api() as api:
            [event] = api.history("trades:bob")["events"]
        self.assert_values(event["args"])

    def test_acknowledgement(self) -> None:
        with Api() as api:
            [response] = api.emit({"user": "ann", "event": "question", "ack": {"timeoutMs": 20_000}})["responses"]
        self.assert_values(response)

    def test_parser_agrees_with_json_loads(self) -> None:
        from tidings.decoding import _Parser

        source = random.Random(1)
        valid = ' {"a": [1, -2.5e3, [], {}, [[null]], "]\\"é"],\n"b": {"c": true, "c": false}} '
        for _ in range(20_000):
            start = source.randrange(len(valid))
            text = valid[:start] + source.choice(["", *'[]{},:" 0\n']) + valid[start + source.choice([0, 1, 4]) :]
            self.assertEqual(describe(lambda it: _Parser(it).parse(), text), describe(json.loads, text), text)


unittest.main()
