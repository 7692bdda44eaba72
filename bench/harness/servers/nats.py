"""Three NATS servers with a JetStream stream in files, on two replicas."""

import json
import socket
import subprocess
from pathlib import Path
from typing import Any

from .. import install
from ..paths import PEER_BUILD
from .base import Server, free_port
from .cluster import Several

# Unpacked instead of installed, which would start a server for the whole machine.
PACKAGE_ROOT = PEER_BUILD / "nats-server"
PROGRAM = PACKAGE_ROOT / "usr" / "sbin" / "nats-server"
SERVER_COUNT = 3
# https://docs.nats.io/reference/reference-protocols/nats_api_reference. With `republish`,
# subscribers get an event once it is stored, as the clients of Tidings do.
STREAM = {
    "name": "events",
    "subjects": ["events.>"],
    "storage": "file",
    "num_replicas": 2,
    "republish": {"src": "events.>", "dest": "stored.>"},
}


class _NatsServer(Server):
    """One member of the cluster."""

    name = family = "nats"
    emit_url = ""
    route_port: int
    routes: str

    def start(self, folder: Path) -> None:
        port = free_port()
        self.target = f"127.0.0.1:{port}"
        command = [
            PROGRAM, "--addr", "127.0.0.1", "--port", port, "--name", f"nats-{port}",
            "--jetstream", "--store_dir", folder, "--cluster_name", "bench",
            "--cluster", f"nats://127.0.0.1:{self.route_port}", "--routes", self.routes,
        ]  # fmt: skip
        self._spawn(command, folder, {}, stdout=subprocess.DEVNULL)
        output = subprocess.run([PROGRAM, "--version"], capture_output=True, text=True, check=True)
        self.version = output.stdout.split()[-1]

    def wait_for_stream(self) -> None:
        """Creates the stream as soon as the cluster has elected a leader."""
        self._wait(self._try_create_stream)

    def _try_create_stream(self) -> dict[str, Any] | None:
        host, _, port = self.target.rpartition(":")
        body = json.dumps(STREAM)
        request = (
            'CONNECT {"verbose":false}\r\nSUB reply 1\r\n'
            f"PUB $JS.API.STREAM.CREATE.events reply {len(body)}\r\n{body}\r\n"
        )
        try:
            with socket.create_connection((host, int(port)), 1) as connection:
                connection.sendall(request.encode())
                lines = connection.makefile()
                response: dict[str, Any] = json.loads(next(it for it in lines if it[0] == "{"))
        except (OSError, StopIteration):
            return None
        return response if response.get("cluster", {}).get("leader") else None


class JetStream(Several):
    """The cluster. Publishers use the first server, and subscribers the last."""

    name = "nats, 3 nodes, 2 replicas"
    family = "nats"

    @classmethod
    def build(cls) -> None:
        install.unpack_debian("nats-server", PACKAGE_ROOT)

    def gather(self) -> None:
        ports = [free_port() for _ in range(SERVER_COUNT)]
        routes = ",".join(f"nats://127.0.0.1:{port}" for port in ports)
        for port in ports:
            self.begin(_NatsServer, route_port=port, routes=routes)
        self.members[0].wait_for_stream()
