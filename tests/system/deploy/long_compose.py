"""Scales the Compose file's service up and down."""

import requests
from containers import ContainerTest
from traffic import lossless_traffic


class Compose(ContainerTest):
    def test_scaling_loses_nothing(self):
        client_url, api_url = self.start_balancer()
        self.add(self.node["deploy"]["replicas"])
        self.assertEqual(requests.get(f"{client_url}/health/ready", timeout=30).status_code, 200)
        self.assertEqual(requests.get(f"{client_url}/metrics", timeout=30).status_code, 404)
        with lossless_traffic(self, client_url, api_url, self.api_key):
            self.add(3)
            # Compose removes the newest. Removing the oldest also shows that nginx found the new ones.
            self.remove(self.containers[:3])
