"""Runs the Compose file's command, variables, health check and nginx configuration as processes."""

import os
import secrets
from concurrent.futures import ThreadPoolExecutor

from sandbox import Sandbox, SandboxTest
from support import compose_services, tool, wait_for
from traffic import SETTINGS


class ContainerTest(SandboxTest):
    def setUp(self):
        super().setUp()
        self.api_key = secrets.token_hex(32)
        self.variables = {"CLUSTER_KEY": secrets.token_hex(32), "TIDINGS_API_KEY": self.api_key}
        self.configure({})
        self.containers = []
        self.mounts = {}
        self.balancer = Sandbox(self, "balancer", self.resolve)

    def configure(self, variables):
        """Reads the Compose file with these variables in `.env`."""
        self.services = compose_services(self.variables | variables)
        self.node = self.services["tidings"]

    def resolve(self, name):
        """Lists all running containers of the service, healthy or not, as Docker's DNS server does."""
        containers = {"tidings": self.containers, "balancer": [self.balancer]}.get(name, [])
        return [it.address for it in containers if it.process and it.process.poll() is None]

    def start_balancer(self):
        service = self.services["balancer"]
        self.start_nginx({volume["target"]: volume["source"] for volume in service["volumes"]})
        return [f"http://{self.balancer.address}:{port['target']}" for port in service["ports"]]

    def start_nginx(self, mounts):
        mounts = mounts | {path: self.volume() for path in ["/run", "/var/log/nginx", "/var/lib/nginx"]}
        command = ["/usr/sbin/nginx", "-g", "daemon off; error_log stderr;"]
        self.balancer.start(command, {}, mounts | {"/usr/sbin/nginx": tool("nginx")})

    def volume(self):
        folder = self.folder / secrets.token_hex(8)
        folder.mkdir(0o700)
        os.chown(folder, 8080, 8080)
        return folder

    def add(self, count, recreated=()):
        added = [Sandbox(self, secrets.token_hex(6), self.resolve) for _ in range(count)]
        for container in added:
            self.mounts[container] = {it["target"]: it.get("source") or self.volume() for it in self.node["volumes"]}
        self.containers += added
        self.start([*recreated, *added])

    def start(self, containers):
        command = ["/usr/bin/tidings", *self.node["command"]]
        for container in containers:
            container.start(command, self.node["environment"] | SETTINGS, self.mounts[container])
        _, *check = self.node["healthcheck"]["test"]
        wait_for("healthy containers", lambda: all(node.exec(*check).returncode == 0 for node in self.containers))

    def stop(self, containers, after_each=lambda container: None):
        """Stops containers at the same time, as Compose does."""
        grace_period = int(self.node["stop_grace_period"].removesuffix("s"))

        def stop(container):
            code = container.stop(grace_period)
            after_each(container)
            return code

        with ThreadPoolExecutor(len(containers)) as threads:
            self.assertEqual(set(threads.map(stop, containers)), {0})

    def remove(self, containers):
        self.stop(containers, Sandbox.disconnect)
        self.containers = [it for it in self.containers if it not in containers]
