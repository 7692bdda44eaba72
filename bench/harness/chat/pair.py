"""Runs the same chat on two clusters at once, so that the machine's noise reaches both."""

import asyncio
from typing import Any

from .. import machine
from ..servers.chat import PairedChatClusters
from ..usage import measure_usage
from .steady import check_kept_up
from .traffic import Traffic, quantiles_us
from .workload import Shape

WARM_UP_S = 10


async def measure(pair: PairedChatClusters, shape: Shape, seconds: float) -> dict[str, Any]:
    ours, previous = (Traffic(shape, it.members, it.members) for it in pair.clusters)
    await asyncio.gather(ours.connect(), previous.connect())
    async with ours.running(), previous.running():
        await asyncio.sleep(WARM_UP_S)
        with measure_usage(pair.pids, count_syscalls=False) as usage:
            samples = await asyncio.gather(ours.observe(seconds), previous.observe(seconds))
        cores = [usage.cores(it.pids) for it in pair.clusters]
        # Unlike PSS, this does not depend on whether the two share a program.
        memory = [sum(machine.memory_kib(p, "RssAnon") for p in it.pids) for it in pair.clusters]
    audits = await asyncio.gather(ours.audit(), previous.audit())
    for audit in audits:
        check_kept_up(audit)
    p99_us = [quantiles_us(it.latencies_s)["p99"] for it in samples]
    return {
        "p99_ratio": p99_us[0] / p99_us[1],
        "cpu_ratio": cores[0] / cores[1],
        "memory_ratio": memory[0] / memory[1],
        "server_cores": cores[0],
        **audits[0],
    }
