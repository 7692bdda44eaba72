"""Writes the nodes' resource usage and logs to a folder during a run."""

import json
import os
import time
from collections.abc import Mapping, Sequence
from http.client import HTTPException
from pathlib import Path

from .. import machine
from ..servers.memory import MemoryNode


class Monitor:
    """Keeps `samples.jsonl`, and one log for each process of a node."""

    def __init__(self, nodes: Sequence[MemoryNode], folder: Path):
        self._names = {node: f"node-{number}" for number, node in enumerate(nodes, 1)}
        self._folder = folder
        self._started_at = time.monotonic()
        folder.mkdir(parents=True)

    def record(self, node: MemoryNode | None, values: Mapping[str, object]) -> None:
        """Appends a line about a node, or else about the load generator."""
        seconds = round(time.monotonic() - self._started_at)
        line = {"seconds": seconds, "name": self._names[node] if node else "load", **values}
        with (self._folder / "samples.jsonl").open("a") as samples:
            samples.write(json.dumps(line) + "\n")

    def sample(self, progress: Mapping[str, int]) -> None:
        """Records all processes. Blocks until the nodes respond."""
        self.record(None, {**_read_process(os.getpid()), **progress})
        for node in filter(MemoryNode.is_running, self._names):
            try:
                self.record(node, _read_node(node))
            except (OSError, ValueError, HTTPException) as error:
                # Expected while the node stops or starts.
                self.record(node, {"error": repr(error)})

    def save_logs(self) -> None:
        for node, name in self._names.items():
            # A start empties the log before the pid changes, so the copy only ever grows.
            with (self._folder / f"{name}-{node.pid}.log").open("ab") as copy:
                copy.write(node.read_log().encode()[copy.tell() :])


def _read_process(pid: int) -> dict[str, int]:
    return {
        "pid": pid,
        "resident_kib": machine.memory_kib(pid, "VmRSS"),
        "open_files": len(list(Path(f"/proc/{pid}/fd").iterdir())),
    }


def _read_node(node: MemoryNode) -> dict[str, object]:
    counted = node.series("tidings_memory_bytes").items()
    return {
        **_read_process(node.pid),
        "disk_kib": machine.disk_bytes(node.data) // 1024,
        "connections": node.metric("tidings_connections"),
        "counted_kib": {label.split('"')[1]: int(size) // 1024 for label, size in counted},
    }
