"""Samples the stacks of running nodes with perf, and splits their CPU time by task."""

import re
import subprocess
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from .callgrind import POLL_TASK, shorten

SAMPLES_PER_S = 299
# The part of each stack that is copied. It must reach from the sample up to its task.
STACK_BYTES = 60 * 1024
TASK_CRATES = re.compile(r"<?(tidings|quinn|hyper|axum)")


@contextmanager
def record(pids: Sequence[int], path: Path) -> Iterator[None]:
    """Writes samples to `path` until the block ends."""
    command = [
        "perf", "record", "--quiet", "--no-buildid", "--event=cpu-clock", "--mmap-pages=16M",
        f"--freq={SAMPLES_PER_S}", f"--call-graph=dwarf,{STACK_BYTES}", f"--output={path}",
        f"--pid={','.join(map(str, pids))}", "--", "cat",
    ]  # fmt: skip
    # perf records for as long as `cat` runs, which is until its input ends.
    with subprocess.Popen(command, stdin=subprocess.PIPE) as perf:
        yield
    if perf.returncode:
        raise OSError(f"perf record exited with {perf.returncode}")


def read_tasks(path: Path) -> Counter[str]:
    """Returns the number of samples of each task in a recording."""
    command = ["perf", "script", f"--input={path}", "--no-inline", "--fields=comm,ip,sym"]
    return count_tasks(subprocess.run(command, capture_output=True, text=True, check=True).stdout)


def count_tasks(script: str) -> Counter[str]:
    """Groups the output of `perf script` by thread and by the outermost function of each task."""
    tasks = Counter[str]()
    for sample in filter(str.strip, script.split("\n\n")):
        thread, *lines = sample.strip().splitlines()
        stack = [line.strip().partition(" ")[2] for line in reversed(lines)]
        tasks[f"{thread.rstrip('-0123456789 ')}: {_name_task(stack)}"] += 1
    return tasks


def _name_task(stack: Sequence[str]) -> str:
    polls = (at for at, it in enumerate(stack) if it == POLL_TASK or "task::harness" in it)
    if (poll := next(polls, None)) is None:
        return "truncated stacks" if not stack or stack[0] == "[unknown]" else "outside tasks"
    return shorten(next(filter(TASK_CRATES.match, stack[poll:]), "inlined tasks"))
