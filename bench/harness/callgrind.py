"""Counts a process's instructions and allocations with callgrind.

File format: https://valgrind.org/docs/manual/cl-format.html.
"""

import re
import subprocess
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from .load import Invalid

# The function through which tokio polls every task.
POLL_TASK = "tokio::runtime::task::raw::poll"
ALLOCATE = ("mi_malloc", "mi_zalloc", "mi_realloc")
ALLOCATOR = ("mi_", "_mi_")
RUNTIME = "runtime and inlined tasks"


@dataclass
class Profile:
    """What a process did in user space. A thread without tasks counts as one task."""

    instructions_by_task: Counter[str] = field(default_factory=Counter)
    allocations: int = 0

    def add_thread(self, dump: str) -> None:
        """Adds a thread's dump, in which neither names nor positions may be compressed."""
        total = 0
        tasks: Counter[str] = Counter()
        inclusive: Counter[str] = Counter()
        for function, callee, calls, cost in _read_costs(dump):
            if function.startswith("tidings"):
                inclusive[shorten(function)] += cost
            if not callee:
                total += cost
            elif callee.startswith(ALLOCATE) and not function.startswith(ALLOCATOR):
                self.allocations += calls
            elif function == POLL_TASK and ("tidings" in callee or callee.endswith("::poll")):
                tasks[shorten(callee)] += cost
        rest = RUNTIME if tasks or not inclusive else f"thread of {inclusive.most_common()[0][0]}"
        tasks[rest] = total - tasks.total()
        self.instructions_by_task += tasks


def launcher(folder: Path) -> list[str]:
    """Returns the command prefix for a process whose dumps go to `folder`."""
    return [
        "valgrind", "--tool=callgrind", f"--callgrind-out-file={folder}/callgrind",
        "--separate-threads=yes", "--compress-pos=no", "--compress-strings=no",
        "--fair-sched=yes", "--instr-atstart=no",
    ]  # fmt: skip


@contextmanager
def record(pid: int, folder: Path) -> Iterator[Profile]:
    """Yields a `Profile` that is filled in when the block ends."""
    profile = Profile()
    _command(pid, "instrumentation", "on")
    _command(pid, "zero")
    yield profile
    _command(pid, "dump")
    for path in folder.glob("callgrind.*"):
        profile.add_thread(path.read_text())
        path.unlink()
    if not profile.allocations:
        raise Invalid("callgrind saw no allocations: the program needs its symbols")


def _command(pid: int, *words: str) -> None:
    subprocess.run(["vgdb", f"--pid={pid}", *words], check=True, capture_output=True, timeout=120)


def _read_costs(dump: str) -> Iterator[tuple[str, str, int, int]]:
    """Yields function, callee, calls and instructions. A function's own cost has no callee."""
    fields: dict[str, str] = {}
    for line in dump.splitlines():
        if not line[:1].isdigit():
            key, _, value = line.partition("=")
            fields[key] = value
            continue
        cost = int(line.partition(" ")[2] or 0)
        if calls := fields.pop("calls", None):
            yield fields["fn"], fields["cfn"], int(calls.split()[0]), cost
        else:
            yield fields["fn"], "", 0, cost


def shorten(function: str) -> str:
    """Returns a function's name without closures and traits."""
    return re.sub(r"::\{\{closure\}\}|<impl [^>]*>::| as [\w:]+", "", function)
