"""Tests of a chat's rooms and emits."""

import json
import unittest
from collections import Counter

from .workload import Shape, Workload

USERS = 400


class WorkloadTest(unittest.TestCase):
    def setUp(self):
        self.workload = Workload(Shape(USERS))
        self.rooms = [{f"chat:{it}" for it in self.workload.room_ids(n)} for n in range(USERS)]

    def test_each_user_has_fifty_rooms(self):
        members = Counter(room for own in self.rooms for room in own)
        for own in self.rooms:
            self.assertEqual(Counter(members[room] for room in own), {1: 1, 10: 47, 200: 2})

    def test_recipients_are_the_users_that_the_request_selects(self):
        kinds = set()
        for emit in map(self.workload.draw_emit, range(300)):
            body = json.loads(emit.encode()[0])
            selected = {
                user
                for user, own in enumerate(self.rooms)
                if own.intersection(body["rooms"]) and body["except"] != f"user:user-{user}"
            }
            self.assertEqual(self.workload.recipients(emit), selected)
            kinds.add((body["event"], len(body["rooms"]), "volatile" in body))
        self.assertEqual(kinds, {("message", 1, False), ("message", 2, False), ("typing", 1, True)})
