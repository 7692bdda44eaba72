"""Raises the chat's load step by step, and finds the highest that a server keeps up with."""

import asyncio
import math
import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import Any

from .. import machine
from ..load import Invalid
from ..servers.cluster import Several
from ..usage import measure_usage
from .traffic import Traffic, quantiles_us
from .workload import Shape

# Node.js gets cheaper for this long.
WARM_UP_S = 80
STEP_S = 10
STEP_FACTOR = 1.15
MAX_P99_US = 100_000
# A single step can fail through one pause of the machine.
FAILED_STEPS_AT_END = 2
# A failed step is repeated if the host of a virtual machine withheld more than this.
MAX_STOLEN_CORES = 0.04
MAX_ATTEMPTS = 4
# Real clients do not wait for the servers' processor, so the load generator goes first.
SERVER_NICENESS = 10


@dataclass(frozen=True)
class Step:
    """The results at one load."""

    load: float
    p99_us: float
    # Rejected emits and failed recoveries.
    failures: int
    server_cores: float
    load_cores: float
    stolen_cores: float

    @property
    def has_passed(self) -> bool:
        return self.p99_us <= MAX_P99_US and not self.failures

    @property
    def is_conclusive(self) -> bool:
        return self.has_passed or bool(self.failures) or self.stolen_cores <= MAX_STOLEN_CORES


async def measure(cluster: Several, shape: Shape, is_quick: bool) -> dict[str, Any]:
    traffic = Traffic(shape, cluster.members, cluster.members)
    steps: list[Step] = []
    for pid in cluster.pids:
        for thread in os.listdir(f"/proc/{pid}/task"):
            with suppress(ProcessLookupError):
                os.setpriority(os.PRIO_PROCESS, int(thread), SERVER_NICENESS)
    async with traffic.running():
        await asyncio.sleep(0 if is_quick else WARM_UP_S)
        while not is_finished(steps):
            for _ in range(MAX_ATTEMPTS):
                step = await _run_step(traffic, cluster.pids, 1 if is_quick else STEP_S)
                if step.is_conclusive:
                    break
            steps.append(step)
            traffic.load *= STEP_FACTOR
    return {
        "steps": [asdict(it) for it in steps],
        **asdict(find_highest(steps)),
        **await traffic.audit(),
    }


def is_finished(steps: Sequence[Step]) -> bool:
    last = steps[-FAILED_STEPS_AT_END:]
    return len(last) == FAILED_STEPS_AT_END and not any(it.has_passed for it in last)


def find_highest(steps: Sequence[Step]) -> Step:
    if not (passed := [it for it in steps if it.has_passed]):
        raise Invalid(f"overloaded from the start: {steps[0]}; try a lower --load")
    return passed[-1]


async def _run_step(traffic: Traffic, pids: Sequence[int], seconds: float) -> Step:
    earlier_failures, stolen_s = traffic.count_failures(), machine.stolen_seconds()
    with measure_usage([os.getpid(), *pids], count_syscalls=False) as usage:
        sample = await traffic.observe(seconds)
    return Step(
        load=traffic.load,
        p99_us=quantiles_us(sample.latencies_s).get("p99", math.inf),
        failures=traffic.count_failures() - earlier_failures,
        server_cores=usage.cores(pids),
        load_cores=usage.cores([os.getpid()]),
        stolen_cores=(machine.stolen_seconds() - stolen_s) / usage.seconds,
    )
