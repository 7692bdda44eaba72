"""Tests of the check of a chat's deliveries."""

import unittest

from .audit import EXCUSED_S, count_faults, count_reconnect_repeats
from .workload import Emit

USER = 7
FIRST, SECOND, THIRD = (Emit(it, 0, 1, True, sent_at=it, accepted_at=it + 0.5) for it in (1, 2, 3))


def faults(received, *emits, subscribed_at=0, past=()):
    return +count_faults(USER, [received], {it.number: it for it in emits}, subscribed_at, past)


class AuditTest(unittest.TestCase):
    def test_each_fault_is_counted(self):
        for received, expected in (
            ([1, 2, 3], {}),
            ([1, 2], {"lost": 1}),
            ([1, 2, 1, 3], {"duplicated": 1}),
            ([3, 1, 2], {"reordered": 2}),
            ([1, 2, 3, 4], {"unexpected": 1}),
        ):
            self.assertEqual(faults(received, FIRST, SECOND, THIRD), expected)

    def test_messages_are_due_from_the_latest_subscription(self):
        self.assertEqual(faults([], FIRST, SECOND, subscribed_at=1.5), {"lost": 1})

    def test_a_failed_recovery_excuses_only_recent_losses(self):
        ended_at = 2.5 + EXCUSED_S
        found = faults([], FIRST, SECOND, THIRD, subscribed_at=ended_at, past=[(1.5, ended_at)])
        self.assertEqual(found, {"lost": 1})

    def test_typing_and_rejected_messages_arrive_at_most_once(self):
        emits = Emit(1, 0, 1, False, sent_at=1, accepted_at=2), Emit(2, 0, 1, True, sent_at=1)
        self.assertEqual(faults([], *emits), {})
        self.assertEqual(faults([1, 1, 2, 2], *emits), {"duplicated": 1, "duplicated_typing": 1})

    def test_only_typing_may_repeat_and_only_on_another_connection(self):
        addressed = {1: FIRST, 2: Emit(2, 0, 1, False, sent_at=2, accepted_at=3)}
        for connections, expected, repeats in (
            ([[1, 2], [], [2]], {}, 1),
            ([[1, 2], [2, 2]], {"duplicated_typing": 1}, 1),
            ([[1], [2, 2]], {"duplicated_typing": 1}, 0),
            ([[1], [1]], {"duplicated": 1}, 0),
        ):
            self.assertEqual(+count_faults(USER, connections, addressed, 0, ()), expected)
            self.assertEqual(count_reconnect_repeats(connections, addressed), repeats)

    def test_concurrent_requests_other_rooms_and_own_mentions_have_no_order(self):
        for later in (
            Emit(2, 0, 1, True, sent_at=1.2, accepted_at=3),
            Emit(2, 1, 1, True, sent_at=2, accepted_at=3),
            Emit(2, 0, 1, True, mentioned=USER, sent_at=2, accepted_at=3),
        ):
            self.assertEqual(faults([2, 1], FIRST, later), {})
