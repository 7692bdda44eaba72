"""Measures the chat on a healthy cluster."""

import os
from collections import Counter
from collections.abc import Mapping
from contextlib import nullcontext
from pathlib import Path
from typing import Any

from .. import machine, perf
from ..load import Invalid
from ..servers.cluster import Several
from ..servers.memory import Deployment
from ..usage import measure_usage
from .traffic import Traffic, quantiles_us
from .warm_up import wait_until_steady
from .workload import Shape

# About 1 % of the recipients are offline on purpose.
MIN_TYPING_SHARE = 0.9


async def measure(
    cluster: Several, shape: Shape, seconds: float, warms_up: bool, profile: Path | None = None
) -> dict[str, Any]:
    traffic = Traffic(shape, cluster.members, cluster.members)
    async with traffic.running():
        warm_up_s = await wait_until_steady(traffic, cluster.pids) if warms_up else 0
        earlier_recoveries = [len(it.recovery_seconds) for it in traffic.users]
        with (
            perf.record(cluster.pids, profile) if profile else nullcontext(),
            measure_usage([os.getpid(), *cluster.pids], count_syscalls=False) as usage,
        ):
            sample = await traffic.observe(seconds)
        memory = _read_memory(cluster)
    audit = await traffic.audit()
    # The other runs are training and smoke tests, whose figures are not compared.
    if warms_up:
        check_kept_up(audit)
    recoveries_s = [
        duration
        for user, count in zip(traffic.users, earlier_recoveries, strict=True)
        for duration in user.recovery_seconds[count:]
    ]
    return {
        "warm_up_s": warm_up_s,
        "server_cores": usage.cores(cluster.pids),
        "load_cores": usage.cores([os.getpid()]),
        "latency_us": quantiles_us(sample.latencies_s),
        "lag_us": quantiles_us(sample.lags_s),
        "recovery_us": quantiles_us(recoveries_s),
        "message_bytes": sample.message_bytes / sample.messages if sample.messages else None,
        "emits": len(sample.lags_s),
        "seconds": usage.seconds,
        "deliveries_per_second": sample.deliveries / usage.seconds,
        "counts": usage.counts,
        **memory,
        **audit,
    }


def check_kept_up(audit: Mapping[str, Any]) -> None:
    """Rejects the run of an overloaded server, whose CPU use is steady but says nothing."""
    if (share := audit["typing_share"]) < MIN_TYPING_SHARE:
        raise Invalid(f"overloaded: delivered {share:.0%} of the typing events; try fewer --users")


def _read_memory(cluster: Several) -> dict[str, Any]:
    counted = Counter[str]()
    if isinstance(cluster, Deployment):
        for node in cluster.members:
            counted.update(node.series("tidings_memory_bytes"))
    proportional = sum(map(machine.proportional_kib, cluster.pids))
    fields = {"anonymous_kib": "RssAnon", "peak_kib": "VmHWM"}
    return {"counted_bytes": counted, "resident_kib": proportional} | {
        name: sum(machine.memory_kib(pid, field) for pid in cluster.pids)
        for name, field in fields.items()
    }
