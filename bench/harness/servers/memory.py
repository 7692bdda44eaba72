"""Nodes with default settings and an optional memory cap."""

import json
import subprocess
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

from .. import machine
from ..cgroup import CapError, memory_cap
from ..paths import TIDINGS
from .base import StartError
from .cluster import SLOTS, ClusterNode, Several, member_config
from .tidings import KEY
from .tokens import SECRET

MIB = 2**20
CHANNELS = """
[channels.feed]
rooms = ["shared", "own:{user}"]
class = "recoverable"
[channels.job]
rooms = ["job:{id}"]
open = true
class = "recoverable"
"""
ENVIRONMENT = {
    "TIDINGS_API_KEY": KEY,
    "TIDINGS_AUTH__JWT__SECRET": SECRET,
    "TIDINGS_LISTEN__PUBLIC": "127.0.0.1:0",
    "TIDINGS_LISTEN__PRIVATE": "127.0.0.1:0",
    "TIDINGS_LIMITS__CONNECTIONS_PER_MINUTE_PER_IP": "0",
}


class MemoryNode(ClusterNode):
    """One node of a `Deployment`."""

    watchlist = ""
    patience_s = 120
    data: Path

    def serve(self) -> None:
        """Starts the process. After a restart, it has the same data and cluster address."""
        folder = Path(self._folder.name)
        self.data = folder / "data"
        self.launch(folder, self.data)
        self.cluster = json.loads((self.data / "listening.json").read_text()).get("cluster")
        if self.cluster:
            self.environment = self.environment | {"TIDINGS_CLUSTER__LISTEN": self.cluster}

    def drain(self) -> None:
        """Stops the process with SIGTERM, and waits for its exit."""
        self.running.terminate()
        if self.running.wait(self.patience_s):
            raise self._failure()

    def is_healthy(self) -> bool:
        return bool(json.loads(self.call("GET", "/health")[1])["status"] == "ok")

    def resident_bytes(self) -> int:
        return machine.memory_kib(self.pid, "VmRSS") * 1024

    def peak_bytes(self) -> int:
        """Returns the peak of resident memory, or 0 if the process has exited."""
        try:
            return machine.memory_kib(self.pid, "VmHWM") * 1024
        except (OSError, ValueError):
            return 0

    def reset_peak(self) -> int:
        """Lowers the peak to the current resident size, and returns it."""
        return machine.reset_peak_kib(self.pid) * 1024

    def _environment(self) -> dict[str, str]:
        return super()._environment() | {"TIDINGS_AUTH__MODE": "session"}


class Deployment(Several):
    """A single node or a cluster. A subclass or `deployment` sets the class attributes."""

    family = "tidings"
    members: list[MemoryNode]
    count: int
    program = TIDINGS
    channels = CHANNELS
    settings: Mapping[str, str] = {}
    tls = False
    cap_bytes: int | None = None
    # Saves time, but `_prepare_node` must then provide the seeds.
    starts_together = False

    @property
    def is_cluster(self) -> bool:
        return self.count > 1

    def gather(self) -> None:
        self.setup = replace(self.setup, tls=self.tls)
        key = self.folder / "cluster.key"
        subprocess.run([TIDINGS, "cluster", "key", key], check=True, stdout=subprocess.DEVNULL)
        for number in range(1, self.count + 1):
            config = self.channels
            if self.is_cluster:
                seeds = [] if self.starts_together else [node.cluster for node in self.members]
                # The first founds the cluster alone if the others need its address.
                size = self.count if seeds or self.starts_together else 1
                config += member_config(f"node-{number}", key, seeds) + f"size = {size}\n"
            environment = self._prepare_node(f"node-{number}")
            launcher = self._create_launcher()
            node = self.begin(MemoryNode, config=config, environment=environment, launcher=launcher)
            node.program = self.program
            if not self.starts_together:
                node.serve()
        if self.starts_together:
            self._serve_all()
        self._settle()

    def address_for(self, user: int) -> str:
        """Spreads clients evenly over the nodes."""
        return self.members[user % self.count].target

    def restart(self) -> None:
        """Kills and restarts all nodes together, so that none hands its history to the others."""
        self._kill()
        self._serve_all()
        self._settle()

    def memory_kib(self) -> dict[str, int]:
        return {"peak": max(node.peak_bytes() for node in self.members) // 1024}

    def __exit__(self, *_: object) -> None:
        # Draining would only hand over data that is about to be deleted.
        self._kill()
        super().__exit__()

    def _prepare_node(self, name: str) -> dict[str, str]:
        """Returns the environment of a node that is about to start."""
        return {**ENVIRONMENT, **self.settings}

    def _serve_all(self) -> None:
        with ThreadPoolExecutor(self.count) as pool:
            list(pool.map(MemoryNode.serve, self.members))

    def _kill(self) -> None:
        processes = [node.process for node in self.members if node.process]
        for process in processes:
            process.kill()
        for process in processes:
            process.wait()

    def _create_launcher(self) -> list[str]:
        if self.cap_bytes is None:
            return []
        try:
            return self._stack.enter_context(memory_cap(self.cap_bytes))
        except CapError as error:
            raise StartError(str(error)) from error

    def _settle(self) -> None:
        self.members[0]._wait(lambda: self._is_settled() or None)

    def _is_settled(self) -> bool:
        if not all(node.is_healthy() for node in self.members):
            return False
        if not self.is_cluster:
            return True
        owned = [node.copied_slots() for node in self.members]
        return all(owned) and sum(owned) == SLOTS


def deployment(
    count: int,
    variant: str = "",
    settings: Mapping[str, str] | None = None,
    tls: bool = False,
    cap_bytes: int | None = None,
) -> type[Deployment]:
    """Returns a server of `count` nodes, each with these environment variables and its own cap."""
    nodes = "1 node" if count == 1 else f"{count} nodes"
    name = f"{nodes}, {variant}" if variant else nodes
    values = dict(name=name, count=count, settings=settings or {}, tls=tls, cap_bytes=cap_bytes)
    return type("ConfiguredDeployment", (Deployment,), values)
