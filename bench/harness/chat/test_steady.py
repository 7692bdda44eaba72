"""Tests which runs count as a steady state."""

import unittest

from ..load import Invalid
from .steady import check_kept_up


class SteadyTest(unittest.TestCase):
    def test_overloaded_server_gives_no_figures(self):
        check_kept_up({"typing_share": 0.99})
        with self.assertRaisesRegex(Invalid, "delivered 9% of the typing events"):
            check_kept_up({"typing_share": 0.09})
