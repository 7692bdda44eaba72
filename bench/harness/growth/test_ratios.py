"""Tests of the comparison of two sizes, and of its verdict."""

import unittest

from ..result import FAILED, Result
from ..suites.growth import LARGE, ROWS, SMALL, compare, scenario
from .ratios import COSTS


def report(grows=False, **costs):
    measured = {it.key: 0 for it in COSTS} | costs | {"repeats": 10, "grows": grows}
    return {"operations": {"emit": measured}}


def judge(small, large):
    """Returns the table's cells, and whether the target is met."""
    result = Result(scenario(ROWS["rooms"]), {SMALL: [small], LARGE: [large]})
    cells = compare(result)[-1]
    return cells, result.judge(*result.judged())[1]


class RatiosTest(unittest.TestCase):
    def test_cost_may_grow_only_with_its_job(self):
        for grows, cpu_s, cell, is_met in (
            (False, 2, "× 2.0 (100.0 → 200.0)", True),
            (False, 9, "**× 9.0** (100.0 → 900.0)", False),
            (True, 9, "× 9.0 (100.0 → 900.0)", True),
            (True, 30, "**× 30.0** (100.0 → 3,000.0)", False),
        ):
            cells, verdict = judge(report(grows, cpu_s=1), report(grows, cpu_s=cpu_s))
            self.assertEqual((cells[2], verdict), (cell, is_met))

    def test_round_trips_may_not_grow_with_the_job(self):
        self.assertFalse(judge(report(True, round_trips=4), report(True, round_trips=12))[1])

    def test_noise_gives_no_ratio_or_a_lower_bound(self):
        self.assertEqual(judge(report(cpu_s=-0.01), report(cpu_s=0.01))[0][2], "– (0.0 → 1.0)")
        self.assertEqual(judge(report(), report(cpu_s=0.1))[0][2], "**≥ 5.0** (0.0 → 10.0)")

    def test_failure_at_either_size_misses_the_target(self):
        self.assertFalse(judge({FAILED: "timeout"}, report())[1])
        self.assertFalse(judge(report(), {FAILED: "timeout"})[1])
