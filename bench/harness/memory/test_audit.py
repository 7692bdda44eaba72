"""Tests of the check for silent losses."""

import unittest

from .audit import Subscription, count_faults

# Emit 3 was rejected.
ACCEPTED = {0: 10.0, 1: 11.0, 2: 12.0, 4: 14.0}


def faults(received, acknowledged_at=0.0, has_ended=False):
    return +count_faults(Subscription("room", acknowledged_at, has_ended, received), ACCEPTED)


class AuditTest(unittest.TestCase):
    def test_rejected_emit_may_arrive_late_or_never(self):
        self.assertEqual(faults([0, 1, 2, 4]), {})
        self.assertEqual(faults([0, 1, 2, 4, 3]), {})

    def test_missing_head_middle_and_tail_are_losses(self):
        for received in ([1, 2, 4], [0, 2, 4], [0, 1, 2]):
            self.assertEqual(faults(received), {"lost": 1})

    def test_failed_recovery_excuses_only_the_tail(self):
        self.assertEqual(faults([], has_ended=True), {})
        self.assertEqual(faults([0, 2], has_ended=True), {"lost": 1})

    def test_events_are_due_from_the_acknowledgement_or_the_first_event(self):
        self.assertEqual(faults([4], acknowledged_at=13), {})
        self.assertEqual(faults([], acknowledged_at=13), {"lost": 1})
        self.assertEqual(faults([1, 4], acknowledged_at=13), {"lost": 1})

    def test_duplicates_and_reordering_are_counted_separately(self):
        self.assertEqual(faults([0, 1, 0, 2, 4]), {"duplicated": 1})
        self.assertEqual(faults([0, 2, 1, 4]), {"reordered": 1})
