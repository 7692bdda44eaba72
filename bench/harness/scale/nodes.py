"""Nodes on a slowed clock, which can be paused together."""

import os
import random
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from ..load import Invalid
from ..servers.defaults import DefaultNode, ThreeNodes
from .clock import Clock, build_library

CHANNELS = """
[channels.trades]
rooms = ["trades:{user}"]
class = "recoverable"
[channels.user]
rooms = ["user:{user}"]
class = "live"
[channels.desk]
rooms = ["desk:{id}"]
class = "live"
open = true
[channels.team]
rooms = ["team:{id}"]
class = "live"
open = true
presence = true
"""
# Lets the threads that the last pause woke go back to sleep, so that each pause costs the same.
BEFORE_PAUSE_S = 0.01
# A run in which one of these counters rises has measured more than its operations.
DISTURBANCES = {
    "tidings_history_opens_total": "slots changed their owner",
    "tidings_history_refused_total": "writes to the history timed out",
    "tidings_cluster_unacknowledged_total": "barriers timed out",
    "tidings_cluster_state_errors_total": "exchanges of sessions failed",
}


class Nodes(DefaultNode):
    """One node, and the base of the other topologies."""

    channels = CHANNELS

    def gather(self) -> None:
        self.clock = Clock(build_library(self.supplies.folder), self.folder)
        self.clock.check_program(self.program)
        self.settings = self.clock.environment
        # The number of pauses so far. Each wakes all threads, which is no part of an operation.
        self.pauses = 0
        super().gather()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Stops all nodes for the length of the block. What is sent to them waits in the kernel."""
        time.sleep(BEFORE_PAUSE_S)
        self.pauses += 1
        for node in self.members:
            node.running.send_signal(signal.SIGSTOP)
        for node in self.members:
            if node.is_running():
                os.waitid(os.P_PID, node.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
            if not node.is_running():
                raise Invalid(node.describe_exit())
        try:
            yield
        finally:
            for node in random.sample(self.members, self.count):
                node.running.send_signal(signal.SIGCONT)

    @contextmanager
    def slowed(self, slowdown: int) -> Iterator[None]:
        """Slows the clock for the length of the block. The pauses make sleeping nodes notice."""
        with self.paused():
            self.clock.set_slowdown(slowdown)
        yield
        with self.paused():
            self.clock.set_slowdown(1)

    def disable_preemption(self) -> None:
        """Keeps a packet's receiver from interrupting its sender, as on separate machines."""
        for pid in self.pids:
            for thread in os.listdir(f"/proc/{pid}/task"):
                with suppress(ProcessLookupError):
                    os.sched_setscheduler(int(thread), os.SCHED_BATCH, os.sched_param(0))

    @contextmanager
    def undisturbed(self) -> Iterator[None]:
        """Raises `Invalid` if there is a failover or a timeout during the block."""
        before = self._count_disturbances()
        yield
        for name, count in self._count_disturbances().items():
            if count > before[name]:
                raise Invalid(f"{count - before[name]:.0f} {DISTURBANCES[name]} ({name})")

    def _count_disturbances(self) -> dict[str, float]:
        counts = dict.fromkeys(DISTURBANCES if self.is_cluster else (), 0.0)
        for name in counts:
            for node in self.members:
                if (count := node.metric(name)) is None:
                    raise Invalid(f"a node lacks the metric {name}")
                counts[name] += count
        return counts


class Three(Nodes, ThreeNodes):
    """The smallest cluster that survives a failure."""


class Two(Three):
    """A cluster in which each node stores every recoverable event."""

    name = "2 nodes"
    count = 2


class Twelve(Three):
    """The largest recommended cluster."""

    name = "12 nodes"
    count = 12


class Unconnected(Nodes):
    """The control: twelve nodes that share only the machine."""

    name = "12 unconnected"
    count = 12

    @property
    def is_cluster(self) -> bool:
        return False
