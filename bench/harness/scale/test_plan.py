"""Tests that the nodes get equal loads, and of the checks of their results."""

import unittest
from collections import Counter
from random import Random

from .plan import arrivals, compare_deliveries, deal, percentile, shared_room

NODES = 3
USERS = range(60)


class PlanTest(unittest.TestCase):
    def test_only_a_cluster_addresses_the_users_of_other_nodes(self):
        for is_cluster in (True, False):
            dealt = deal(USERS, NODES, is_cluster, Random(1))
            self.assertCountEqual(dealt, USERS)
            self.assertNotEqual(dealt, list(USERS))
            self.assertEqual(any(user % NODES != at % NODES for at, user in enumerate(dealt)), is_cluster)

    def test_a_room_has_four_members_who_can_reach_each_other(self):
        in_cluster = Counter(shared_room(user, NODES, True) for user in USERS)
        unconnected = Counter((user % NODES, shared_room(user, NODES, False)) for user in USERS)
        self.assertEqual({*in_cluster.values(), *unconnected.values()}, {4})

    def test_every_node_gets_the_same_number_of_arrivals(self):
        times, items = zip(*arrivals(20, NODES, 2, Random(1)), strict=True)
        self.assertEqual(Counter(item % NODES for item in items), {0: 20, 1: 20, 2: 20})
        self.assertEqual(list(times), sorted(times))
        self.assertTrue(0 <= times[0] and times[-1] <= 2)

    def test_percentile_is_the_nearest_rank(self):
        values = range(200, 0, -1)
        self.assertEqual((percentile(values, 50), percentile(values, 99)), (100, 198))
        self.assertEqual(percentile([7], 99), 7)

    def test_each_event_must_reach_its_recipient_once(self):
        expected = [(1, "ann"), (2, "bob")]
        self.assertIsNone(compare_deliveries(expected, reversed(expected)))
        for received, missing, surplus in (
            ([(1, "ann")], 1, 0),
            ([*expected, (2, "bob")], 0, 1),
            ([(1, "ann"), (2, "ann")], 1, 1),
        ):
            difference = f"events: {missing} missing, {surplus} repeated or misdelivered"
            self.assertEqual(compare_deliveries(expected, received), difference)
