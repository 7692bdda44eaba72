"""The cost of an operation: what the nodes use for it, beyond idling and being paused."""

from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import median
from typing import Any

from ..usage import Usage, measure_usage, read_thread_cpu_seconds
from .driver import Driver
from .nodes import Nodes

# One period of the nodes' summaries and anti-entropy.
IDLE_S = 5
# Acknowledgements, writes and presence events that follow the last reply are part of the work.
TAIL_S = 0.25
CALIBRATION_PAUSES = 20

Cost = dict[str, Any]


class Meter:
    """Measures work on a slowed clock. Creating it measures the idle nodes."""

    def __init__(self, nodes: Nodes, driver: Driver, count_syscalls: bool):
        self._nodes = nodes
        self._driver = driver
        self._count_syscalls = count_syscalls
        self._idle = self._record(lambda: driver.poll_for(IDLE_S))
        self._pauses = self._without_idle(self._record(self._pause_repeatedly))

    def measure(self, work: Callable[[], None], operations: int, slowdown: int) -> Cost:
        """Runs the work, checks its deliveries, and returns the cost of one operation."""

        def run() -> None:
            with self._nodes.slowed(slowdown):
                work()
                self._driver.finish()
            self._driver.poll_for(TAIL_S)

        first_pause = self._nodes.pauses
        usage = self._without_idle(self._record(run))
        usage = usage.without(self._pauses, (self._nodes.pauses - first_pause) / CALIBRATION_PAUSES)
        self._driver.check_deliveries()
        cpu_us = [usage.cpu_seconds_by_pid[node.pid] * 1e6 / operations for node in self._nodes.members]
        counts = {name: max(0, count) for name, count in usage.counts_per(operations).items()}
        return {"cpu_us": sum(cpu_us), "busiest_cpu_us": max(cpu_us), "cpu_us_by_node": cpu_us, **counts}

    def _record(self, work: Callable[[], None]) -> Usage:
        """Returns the usage during the work, with its length on the nodes' clock."""
        clock = self._nodes.clock
        with measure_usage(self._nodes.pids, self._count_syscalls) as usage:
            control, udp, started_at = self._read_control_threads(), clock.read_udp(), clock.now()
            work()
            seconds = clock.now() - started_at
            counts: dict[str, float] = {name: count - udp[name] for name, count in clock.read_udp().items()}
            threads = self._read_control_threads().items()
            counts["control_cpu_us"] = 1e6 * sum(used - control.get(thread, 0) for thread, used in threads)
        # The machine's packets include those of other programs. The nodes' own replace them.
        del usage.counts["tcp_segments"]
        return Usage(seconds, usage.cpu_seconds_by_pid, usage.counts | counts)

    def _without_idle(self, usage: Usage) -> Usage:
        return usage.without(self._idle, usage.seconds / self._idle.seconds)

    def _pause_repeatedly(self) -> None:
        for _ in range(CALIBRATION_PAUSES):
            with self._nodes.paused():
                pass
        self._driver.poll_for(TAIL_S)

    def _read_control_threads(self) -> dict[Path, float]:
        by_node = (read_thread_cpu_seconds(pid, "control") for pid in self._nodes.pids)
        return {thread: used for threads in by_node for thread, used in threads.items()}


def median_cost(samples: Sequence[Cost]) -> Cost:
    """Returns the median of each figure. The busiest node is the one with the highest median."""
    by_node = [median(cpu_us) for cpu_us in zip(*(it["cpu_us_by_node"] for it in samples), strict=True)]
    medians = {name: median(it[name] for it in samples) for name in samples[0] if name != "cpu_us_by_node"}
    return {**medians, "cpu_us_by_node": by_node, "busiest_cpu_us": max(by_node)}
