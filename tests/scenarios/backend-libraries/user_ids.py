"""Which values the Python `Emitter` takes for a user id. emitter.mjs supplies the node."""

import dataclasses
import enum
import json
import unittest
import uuid
from decimal import Decimal
from typing import NamedTuple
from unittest import mock

from tidings import Dropped, Emitter
from tidings.node import Node


@dataclasses.dataclass
class Record:
    id: str
    password: str


class Row(NamedTuple):
    id: str
    password: str


class Text:
    def __init__(self, text: str) -> None:
        self.text = text

    def __str__(self) -> str:
        return self.text


class Team(enum.IntEnum):
    RED = 3


# The texts are those of `Model.__str__` in Django and of `BaseModel.__str__` in Pydantic.
MODELS = [Text("User object (1)"), Text("id='ann' password='hidden'")]
RECORDS = [{"id": "ann", "password": "hidden"}, Record("ann", "hidden"), Row("ann", "hidden"), *MODELS]
MISSING = [None, float("nan"), False, b"ann", object(), len, *RECORDS]


class UserIds(unittest.TestCase):
    def setUp(self) -> None:
        self.dropped: list[Dropped] = []
        self.emitter = Emitter(on_dropped=self.dropped.append)
        patch = mock.patch.object(Node, "post", autospec=True, side_effect=Node.post)
        self.post = patch.start()
        self.addCleanup(patch.stop)

    def sent(self) -> list[str]:
        self.assertEqual(self.emitter.flush(), not self.dropped)
        emits = [json.loads(text) for call in self.post.call_args_list for text in call.args[1]]
        return [emit.get("path") or ",".join(emit.get("rooms", ())) for emit in emits]

    def test_event_for_a_missing_user_or_symbol_is_dropped(self) -> None:
        emitter = self.emitter
        for value in MISSING:
            emitter.user(value).emit("note")
            emitter.user(["ann", value]).to("a").volatile().emit("note")
            emitter.emit_portfolio_update(value, {})
            emitter.emit_trade_executed(value, {})
            emitter.emit_trade_failed(value, {})
            emitter.emit_quote(value, {})
            emitter.emit_watchlist_quote(value, "A", {})
            emitter.emit_watchlist_quote("ann", value, {})
        emitter.user("").emit("note")
        self.assertEqual((self.sent(), len(self.dropped)), ([], len(MISSING) * 8 + 1))
        self.assertEqual(self.dropped[0].reason, "None cannot be used as a user id")
        self.assertEqual(self.dropped[0].rooms, ("user:",))
        self.assertNotIn("hidden", repr(self.dropped))

    def test_event_with_a_missing_namespace_or_exception_is_dropped(self) -> None:
        for value in MISSING:
            self.emitter.of(value).emit("note")
        self.assertEqual(self.sent(), [])
        self.emitter.except_(None).emit("note")
        self.assertFalse(self.emitter.flush())
        self.assertEqual(len(self.dropped), len(MISSING) + 1)

    def test_id_can_be_a_string_a_number_or_an_object_with_its_own_text(self) -> None:
        expected = []
        for value in ["None", 0, Decimal(7), uuid.uuid4(), Text("507f1f77bcf86cd799439011")]:
            self.emitter.user(value).emit("note")
            self.emitter.emit_trade_executed(value, {})
            expected += [f"user:{value}", f"/api/v1/users/{value}/trades/executed"]
        for values in [{1: "ann", 3: "bob"}, {"1": "ann", "3": "bob"}.keys(), (1, Team.RED)]:
            self.emitter.user(values).emit("note")
            expected.append("user:1,user:3")
        self.assertEqual((self.sent(), self.dropped), (expected, []))


unittest.main()
