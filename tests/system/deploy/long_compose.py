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

    def test_one_node_grows_to_three_with_its_data(self):
        self.configure({"CLUSTER_SIZE": "1"})
        client_url, api_url = self.start_balancer()
        self.add(1)
        with lossless_traffic(self, client_url, api_url, self.api_key):
            # Compose recreates the container whose variables have changed, with its volume.
            self.configure({"CLUSTER_SIZE": "3"})
            first = list(self.containers)
            self.stop(first)
            self.add(2, recreated=first)
