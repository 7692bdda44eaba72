"""Caps the memory of a process with a cgroup."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from uuid import uuid4

V1_ROOT = Path("/sys/fs/cgroup/memory")
PRINT_V2_LIMIT = 'cat "/sys/fs/cgroup$(sed -n s/^0:://p /proc/self/cgroup)/memory.max"'


class CapError(Exception):
    """No memory cap can be set on this machine."""


@contextmanager
def memory_cap(limit_bytes: int) -> Iterator[list[str]]:
    """Yields a command prefix that runs a program under the cap, without swap.

    The program keeps the process id of the command, and must exit before the block ends.
    """
    with ExitStack() as stack:
        try:
            parent = _own_v1_group()
            prefix = _v1_child(parent, limit_bytes, stack) if parent else _scope(limit_bytes)
        except OSError as error:
            raise CapError(
                f"failed to set a memory cap: {error}; it needs write access to this process's"
                " memory cgroup (v1), or systemd-run with the memory controller (v2)"
            ) from error
        yield prefix


def _own_v1_group() -> Path | None:
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if "memory" in controllers.split(","):
            return V1_ROOT / path.lstrip("/")
    return None


def _v1_child(parent: Path, limit_bytes: int, stack: ExitStack) -> list[str]:
    group = parent / f"tidings-bench-{uuid4().hex}"
    group.mkdir()
    stack.callback(group.rmdir)
    (group / "memory.limit_in_bytes").write_text(str(limit_bytes))
    (group / "memory.swappiness").write_text("0")
    return ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(group / "cgroup.procs")]


def _scope(limit_bytes: int) -> list[str]:
    """Uses systemd, because a v2 cgroup that has processes cannot give its children limits."""
    manager = "--system" if os.geteuid() == 0 else "--user"
    limits = [f"--property=MemoryMax={limit_bytes}", "--property=MemorySwapMax=0"]
    prefix = ["systemd-run", manager, "--scope", "--quiet", "--collect", *limits]
    probe = subprocess.run([*prefix, "sh"], input=PRINT_V2_LIMIT, capture_output=True, text=True)
    if probe.stdout.strip() != str(limit_bytes):
        raise OSError(probe.stderr.strip() or "systemd did not apply MemoryMax")
    return prefix
