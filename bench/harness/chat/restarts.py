"""Restarts two nodes in turn during the chat. The other stays up, so that its leaks add up."""

import asyncio
import time
from datetime import UTC, datetime
from itertools import cycle
from pathlib import Path
from signal import SIGKILL, SIGTERM, Signals
from typing import Any

from ..load import Invalid
from ..servers.memory import Deployment, MemoryNode
from ..session import say
from .monitor import Monitor
from .traffic import Sample, Traffic
from .workload import Shape

RESTART_INTERVAL_S = 180
# A node returns before, around and after the failover.
DOWNTIMES_S = (0, 5, 30)
STOP_TIMEOUT_S = 120
SAMPLE_INTERVAL_S = 10


async def measure(cluster: Deployment, shape: Shape, seconds: float, out: Path) -> dict[str, Any]:
    folder = out / f"restarts-{datetime.now(UTC):%Y%m%dT%H%M%SZ}"
    say(f"writing samples and logs to {folder}")
    monitor = Monitor(cluster.members, folder)
    traffic = Traffic(shape, cluster.members, cluster.members[:1])
    sampling = asyncio.create_task(_sample_forever(traffic, monitor))
    try:
        async with traffic.running():
            failed_stops = await _restart_in_turn(cluster, traffic, monitor, seconds)
        if sampling.done():
            sampling.result()
        return {"failed_stops": failed_stops, **await traffic.audit()}
    finally:
        sampling.cancel()
        monitor.save_logs()


async def _restart_in_turn(
    cluster: Deployment, traffic: Traffic, monitor: Monitor, seconds: float
) -> int:
    """Returns how often a node exited with an error after SIGTERM."""
    _, second, third = cluster.members
    stops = [(second, SIGTERM), (third, SIGKILL), (third, SIGTERM), (second, SIGKILL)]
    periods = max(len(stops) + 1, round(seconds / RESTART_INTERVAL_S))
    started_at, period_s, failed_stops = time.monotonic(), seconds / periods, 0
    plan = zip(range(1, periods), cycle(stops), cycle(DOWNTIMES_S))
    for number, (node, signal), downtime_s in plan:
        await asyncio.sleep(started_at + number * period_s - time.monotonic())
        _check_running(cluster)
        traffic.addresses.remove(node.target)
        status = await _restart(node, signal, min(downtime_s, period_s / 4), monitor)
        traffic.addresses.append(node.target)
        failed_stops += signal == SIGTERM and status != 0
    await asyncio.sleep(started_at + seconds - time.monotonic())
    _check_running(cluster)
    return failed_stops


async def _restart(node: MemoryNode, signal: Signals, downtime_s: float, monitor: Monitor) -> int:
    """Returns the old process's exit status once the new one listens."""
    monitor.record(node, {"event": signal.name})
    node.running.send_signal(signal)
    status = await asyncio.to_thread(node.running.wait, STOP_TIMEOUT_S)
    monitor.record(node, {"event": "exited", "status": status})
    monitor.save_logs()
    await asyncio.sleep(downtime_s)
    await asyncio.to_thread(node.serve)
    monitor.record(node, {"event": "started"})
    return status


def _check_running(cluster: Deployment) -> None:
    for node in cluster.members:
        if not node.is_running():
            raise Invalid(node.describe_exit())


async def _sample_forever(traffic: Traffic, monitor: Monitor) -> None:
    while True:
        await asyncio.sleep(SAMPLE_INTERVAL_S)
        sample, traffic.sample = traffic.sample, Sample()
        progress = {
            "emits": len(sample.lags_s),
            "deliveries": sample.deliveries,
            "max_lag_ms": round(max(sample.lags_s, default=0) * 1000),
            "offline": traffic.count_offline(),
            "failed_recoveries": sum(it.failed_recoveries for it in traffic.users),
        }
        monitor.save_logs()
        await asyncio.to_thread(monitor.sample, progress)
