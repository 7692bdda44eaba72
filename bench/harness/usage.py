"""CPU time, packets, context switches and system calls of a set of processes."""

import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from pathlib import Path

from .figures import at
from .model import Figure

SYSCALL_EVENT = "raw_syscalls:sys_enter"
COUNT_TITLES = {
    "udp_packets": "UDP packets",
    "tcp_segments": "TCP segments",
    "wake_ups": "wake-ups",
    "preemptions": "preemptions",
    "syscalls": "system calls",
}
COUNTS = tuple(Figure(title, at(name), 3) for name, title in COUNT_TITLES.items())


@dataclass
class Usage:
    """Resources used in an interval. Packets are those of the whole network namespace."""

    seconds: float = 0
    cpu_seconds_by_pid: dict[int, float] = field(default_factory=dict)
    counts: dict[str, float] = field(default_factory=dict)

    def without(self, other: "Usage", times: float) -> "Usage":
        """Subtracts a multiple of another usage of the same processes."""
        cpu = self.cpu_seconds_by_pid.items()
        return Usage(
            self.seconds,
            {pid: used - times * other.cpu_seconds_by_pid[pid] for pid, used in cpu},
            {name: used - times * other.counts[name] for name, used in self.counts.items()},
        )

    def cores(self, pids: Sequence[int]) -> float:
        return sum(self.cpu_seconds_by_pid[pid] for pid in pids) / self.seconds

    def counts_per(self, operations: int) -> dict[str, float]:
        return {name: count / operations for name, count in self.counts.items()}


@contextmanager
def measure_usage(pids: Sequence[int], count_syscalls: bool) -> Iterator[Usage]:
    """Yields a `Usage` that is filled in when the block ends."""
    usage = Usage()
    with _count_syscalls(pids, usage) if count_syscalls else nullcontext():
        packets, switches = _read_packets(), _read_switches(pids)
        started_at, cpu = time.monotonic(), {pid: read_cpu_seconds(pid) for pid in pids}
        yield usage
        usage.seconds = time.monotonic() - started_at
        usage.cpu_seconds_by_pid = {pid: read_cpu_seconds(pid) - cpu[pid] for pid in pids}
        usage.counts = {name: count - packets[name] for name, count in _read_packets().items()}
        for (name, thread), count in _read_switches(pids).items():
            added = count - switches.get((name, thread), 0)
            usage.counts[name] = usage.counts.get(name, 0) + added


def read_thread_cpu_seconds(pid: int, name: str) -> dict[Path, float]:
    """Returns the CPU time of each thread with this name."""
    seconds = {}
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):
            if (thread / "comm").read_text().strip() == name:
                seconds[thread] = int((thread / "schedstat").read_text().split()[0]) / 1e9
    return seconds


def read_cpu_seconds(pid: int) -> float:
    """Reads the nanosecond clock that `clock_getcpuclockid(3)` returns, which Python lacks."""
    return time.clock_gettime((~pid << 3) | 2)


def _read_packets() -> dict[str, int]:
    """Returns the packets sent so far. A UDP write with segmentation offload counts once."""
    rows = [line.split() for line in Path("/proc/net/snmp").read_text().splitlines()]
    tables = {
        names[0]: dict(zip(names, values, strict=True))
        for names, values in zip(rows[::2], rows[1::2], strict=True)
    }
    return {
        "udp_packets": int(tables["Udp:"]["OutDatagrams"]),
        "tcp_segments": int(tables["Tcp:"]["OutSegs"]),
    }


def _read_switches(pids: Sequence[int]) -> dict[tuple[str, Path], int]:
    """Returns context switches by kind and thread, since a thread's counts end with it."""
    kinds = {"voluntary_ctxt_switches": "wake_ups", "nonvoluntary_ctxt_switches": "preemptions"}
    switches = {}
    for thread in (path for pid in pids for path in Path(f"/proc/{pid}/task").iterdir()):
        with suppress(FileNotFoundError, ProcessLookupError):
            for line in (thread / "status").read_text().splitlines():
                name, _, value = line.partition(":")
                if name in kinds:
                    switches[kinds[name], thread] = int(value)
    return switches


@contextmanager
def _count_syscalls(pids: Sequence[int], usage: Usage) -> Iterator[None]:
    command = ["perf", "stat", "-x,", "-e", SYSCALL_EVENT, "-p", ",".join(map(str, pids))]
    # perf counts for as long as this command runs: from its first line until its input ends.
    command += ["--", "sh", "-c", "echo; exec cat"]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as perf:
        if not (perf.stdout and perf.stdout.readline()):
            raise OSError(f"failed to count system calls: {perf.communicate()[1].strip()}")
        yield
        count = perf.communicate()[1].splitlines()[-1].partition(",")[0]
    usage.counts["syscalls"] = 0 if count == "<not counted>" else int(count)
