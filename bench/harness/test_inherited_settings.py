"""Tests which variables of the benchmark's environment reach the nodes."""

import os
import re
import unittest
from unittest import mock

from .paths import ROOT
from .servers.emulated import inherited_settings


class InheritedSettings(unittest.TestCase):
    def test_nodes_get_settings_but_not_the_variables_of_the_training(self):
        names = re.findall(r"\b(TIDINGS_\w+)=", (ROOT / "packaging" / "train").read_text())
        self.assertTrue(names)
        settings = {"TIDINGS_SHARDS": "1"}
        with mock.patch.dict(os.environ, dict.fromkeys(names, "path") | settings, clear=True):
            self.assertEqual(inherited_settings(), settings)
