"""Runs the Compose file's command, variables, health check and nginx configuration as processes."""

import os
import secrets
from concurrent.futures import ThreadPoolExecutor

import requests
from sandbox import Sandbox, SandboxTest
from support import compose_services, tool, wait_for
from traffic import SETTINGS, lossless_traffic


class Compose(SandboxTest):
    def setUp(self):
        super().setUp()
        self.api_key = secrets.token_hex(32)
        self.services = compose_services({"CLUSTER_KEY": secrets.token_hex(32), "TIDINGS_API_KEY": self.api_key})
        self.node = self.services["tidings"]
        self.containers = []

    def resolve(self, name):
        """Lists all running containers of the service, healthy or not, as Docker's DNS server does."""
        return [container.address for container in self.containers] if name == "tidings" else []

    def start_balancer(self):
        sandbox = Sandbox(self, "balancer", self.resolve)
        mounts = {volume["target"]: volume["source"] for volume in self.services["balancer"]["volumes"]}
        for path in ["/run", "/var/log/nginx", "/var/lib/nginx"]:
            mounts[path] = self.volume()
        sandbox.start(["/usr/sbin/nginx", "-g", "daemon off;"], {}, mounts | {"/usr/sbin/nginx": tool("nginx")})
        return [f"http://{sandbox.address}:{port['target']}" for port in self.services["balancer"]["ports"]]

    def volume(self):
        folder = self.folder / secrets.token_hex(8)
        folder.mkdir(0o700)
        os.chown(folder, 8080, 8080)
        return folder

    def add(self, count):
        for _ in range(count):
            sandbox = Sandbox(self, secrets.token_hex(6), self.resolve)
            mounts = {volume["target"]: self.volume() for volume in self.node["volumes"]}
            self.containers.append(sandbox)
            sandbox.start(["/usr/bin/tidings", *self.node["command"]], self.node["environment"] | SETTINGS, mounts)
        _, *check = self.node["healthcheck"]["test"]
        wait_for("healthy containers", lambda: all(node.exec(*check).returncode == 0 for node in self.containers))

    def remove(self, containers):
        """Stops containers at the same time, as Compose does when it scales down."""
        grace_period = int(self.node["stop_grace_period"].removesuffix("s"))

        def stop(container):
            code = container.stop(grace_period)
            self.containers.remove(container)
            container.disconnect()
            return code

        with ThreadPoolExecutor(len(containers)) as threads:
            self.assertEqual(set(threads.map(stop, containers)), {0})

    def test_scaling_loses_nothing(self):
        client_url, api_url = self.start_balancer()
        self.add(self.node["deploy"]["replicas"])
        self.assertEqual(requests.get(f"{client_url}/health/ready", timeout=30).status_code, 200)
        self.assertEqual(requests.get(f"{client_url}/metrics", timeout=30).status_code, 404)
        with lossless_traffic(self, client_url, api_url, self.api_key):
            self.add(3)
            # Compose removes the newest. Removing the oldest also shows that nginx found the new ones.
            self.remove(self.containers[:3])
