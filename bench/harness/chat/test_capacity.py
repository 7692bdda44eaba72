"""Tests which step counts as a server's capacity."""

import math
import unittest

from ..load import Invalid
from .capacity import Step, find_highest, is_finished


def create_steps(*results):
    return [Step(load, ms * 1000, failures, 0, 0) for load, (ms, failures) in enumerate(results, 1)]


class CapacityTest(unittest.TestCase):
    def test_one_slow_step_does_not_end_the_run(self):
        steps = create_steps((10, 0), (101, 0), (100, 0), (101, 0), (math.inf, 0))
        self.assertEqual([is_finished(steps[:n]) for n in range(6)], [False] * 5 + [True])
        self.assertEqual(find_highest(steps).load, 3)

    def test_fast_step_with_a_failure_does_not_count(self):
        self.assertEqual(find_highest(create_steps((10, 0), (10, 1), (10, 1))).load, 1)

    def test_server_that_never_keeps_up_has_no_capacity(self):
        with self.assertRaisesRegex(Invalid, "overloaded from the start"):
            find_highest(create_steps((101, 0), (101, 0)))
