"""Tests when the warm-up ends."""

import unittest

from .warm_up import MIN_INTERVALS, Interval, is_steady


class WarmUpTest(unittest.TestCase):
    def test_ends_once_the_history_is_full_and_nothing_changes(self):
        constant = [Interval(0.7, 200)] * (MIN_INTERVALS - 1)
        self.assertFalse(is_steady(constant))
        self.assertFalse(is_steady([*constant, Interval(0.6, 200)]))
        self.assertFalse(is_steady([*constant, Interval(0.7, 210)]))
        self.assertTrue(is_steady([*constant, Interval(0.71, 201)]))
