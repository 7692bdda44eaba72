"""A clock that all nodes share, and that can run slower than the real one.

Nodes that share a machine take longer over their work than they would alone. On a slowed clock,
their timers, gossip and timeouts keep their proportion to that work.
"""

import ctypes
import mmap
import subprocess
import time
from functools import cache
from pathlib import Path

SOURCE = Path(__file__).with_name("preload.c")


class _Page(ctypes.Structure):
    """The memory that is shared with preload.c."""

    _fields_ = [
        # Odd while the next three fields change.
        ("version", ctypes.c_int64),
        # The real and the nodes' monotonic time at the last change.
        ("real_origin_ns", ctypes.c_int64),
        ("node_origin_ns", ctypes.c_int64),
        # Real seconds per second of the nodes.
        ("slowdown", ctypes.c_int64),
        # The nodes' wall clock less their monotonic one.
        ("wall_offset_ns", ctypes.c_int64),
        # Processes that have used the library.
        ("processes", ctypes.c_int64),
        ("udp_packets", ctypes.c_int64),
        ("udp_bytes", ctypes.c_int64),
    ]


class Clock:
    """The clock of every process that is started with `environment`. It begins at real speed."""

    def __init__(self, library: Path, folder: Path):
        path = folder / "clock"
        path.write_bytes(bytes(_Page(slowdown=1, wall_offset_ns=time.time_ns() - time.monotonic_ns())))
        with path.open("r+b") as file:
            self._page = _Page.from_buffer(mmap.mmap(file.fileno(), 0))
        self.environment = {"LD_PRELOAD": str(library), "BENCH_CLOCK": str(path)}

    @property
    def slowdown(self) -> int:
        return int(self._page.slowdown)

    def now(self) -> float:
        """Returns the nodes' monotonic time in seconds."""
        return self._node_ns(time.monotonic_ns()) / 1e9

    def set_slowdown(self, slowdown: int) -> None:
        """Changes the speed, without a jump in time."""
        page = self._page
        page.version += 1
        real_ns = time.monotonic_ns()
        page.real_origin_ns, page.node_origin_ns = real_ns, self._node_ns(real_ns)
        page.slowdown = slowdown
        page.version += 1

    def read_udp(self) -> dict[str, int]:
        """Returns what the nodes have sent so far. A segmented write counts as one packet."""
        return {"udp_packets": self._page.udp_packets, "udp_bytes": self._page.udp_bytes}

    def check_program(self, program: Path) -> None:
        """Raises `ValueError` unless the program runs on this clock."""
        before = self._page.processes
        subprocess.run([program, "--version"], env=self.environment, check=True, stdout=subprocess.DEVNULL)
        if self._page.processes == before:
            raise ValueError(
                f"`scale` cannot slow the clock of {program}, because a static program loads no"
                " preloaded library: measure one from `cargo build --release`, which links to glibc"
            )

    def _node_ns(self, real_ns: int) -> int:
        page = self._page
        return int(page.node_origin_ns + (real_ns - page.real_origin_ns) // page.slowdown)


@cache
def build_library(folder: Path) -> Path:
    """Compiles preload.c into `folder`, with the compiler that cargo needs for linking."""
    library = folder / "preload.so"
    subprocess.run(["cc", "-O2", "-Wall", "-shared", "-fPIC", "-o", library, SOURCE, "-ldl"], check=True)
    return library
