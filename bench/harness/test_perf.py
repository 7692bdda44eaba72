"""Tests of the split of perf's samples by task."""

import unittest

from .perf import count_tasks

SCRIPT = """
shard-0
\t  1a tidings::encode
\t  2b tidings::serve::{{closure}}
\t  3c tokio::runtime::task::raw::poll
\t  4d tidings::main

shard-1
\t  2b tidings::serve::{{closure}}
\t  3c tokio::runtime::task::raw::poll

control
\t  5e epoll_wait
\t  4d tidings::main

"""


class PerfTest(unittest.TestCase):
    def test_sample_belongs_to_the_outermost_function_of_its_task(self):
        expected = {"shard: tidings::serve": 2, "control: outside tasks": 1}
        self.assertEqual(count_tasks(SCRIPT), expected)
