"""Tests which step counts as a server's capacity."""

import math
import unittest
from dataclasses import replace

from ..load import Invalid
from .capacity import Step, find_highest, is_finished


def create_steps(*results):
    numbered = enumerate(results, 1)
    return [Step(load, ms * 1000, failures, 0, 0, 0) for load, (ms, failures) in numbered]


class CapacityTest(unittest.TestCase):
    def test_one_slow_step_does_not_end_the_run(self):
        steps = create_steps((10, 0), (101, 0), (100, 0), (101, 0), (math.inf, 0))
        self.assertEqual([is_finished(steps[:n]) for n in range(6)], [False] * 5 + [True])
        self.assertEqual(find_highest(steps).load, 3)

    def test_fast_step_with_a_failure_does_not_count(self):
        self.assertEqual(find_highest(create_steps((10, 0), (10, 1), (10, 1))).load, 1)

    def test_stolen_time_excuses_only_latency(self):
        steps = create_steps((10, 0), (101, 0), (101, 1))
        self.assertTrue(all(it.is_conclusive for it in steps))
        disturbed = [replace(it, stolen_cores=0.05).is_conclusive for it in steps]
        self.assertEqual(disturbed, [True, False, True])

    def test_server_that_never_keeps_up_has_no_capacity(self):
        with self.assertRaisesRegex(Invalid, "overloaded from the start"):
            find_highest(create_steps((101, 0), (101, 0)))
