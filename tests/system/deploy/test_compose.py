"""Checks the Compose file with Compose's own parser, without a container engine."""

import secrets
import tempfile
import unittest

from support import TIDINGS, compose_services, run

SECRETS = {"CLUSTER_KEY": secrets.token_hex(32), "TIDINGS_API_KEY": secrets.token_hex(32)}


class Compose(unittest.TestCase):
    def test_nodes_can_be_scaled(self):
        node = compose_services(SECRETS)["tidings"]
        self.assertEqual(node["deploy"]["replicas"], 3)
        # A second container could not have the same name, host port, host name or data.
        self.assertFalse({"container_name", "ports", "hostname"} & node.keys())
        self.assertEqual([volume.get("source") for volume in node["volumes"]], [None])

    def test_daemon_accepts_the_settings(self):
        env = compose_services(SECRETS | {"CLUSTER_SIZE": "5"})["tidings"]["environment"]
        self.assertEqual(env["TIDINGS_CLUSTER__SIZE"], "5")
        with tempfile.TemporaryDirectory() as folder:
            run(TIDINGS, "check", env=env | {"TIDINGS_NODE__DATA_DIR": folder})

    def test_secrets_have_no_default(self):
        for name in SECRETS:
            with self.assertRaisesRegex(AssertionError, f"{name} is missing a value"):
                compose_services(SECRETS | {name: ""})
