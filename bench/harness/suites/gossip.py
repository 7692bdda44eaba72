"""Traffic and CPU of 32 idle nodes."""

import time
from pathlib import Path

from ..figures import at
from ..load import Options
from ..model import Bar, Figure, Scenario, entries
from ..servers.cluster import TidingsPair
from ..session import Session
from .cluster import IDLE, SETTLING_S

SENT = Figure("kB/s sent per node", at("bytes_per_second_per_node", scale=1e-3), 1, drawn=True)
# Includes acknowledgements and the headers of UDP and IP.
LOOPBACK_BYTES = Path("/sys/class/net/lo/statistics/tx_bytes")


class LargeCluster(TidingsPair):
    """32 nodes on one machine."""

    name = "tidings, 32 nodes"
    count = 32


def suite(session: Session) -> None:
    """Measures after the nodes have settled."""
    scenario = Scenario(
        f"{LargeCluster.count} idle nodes",
        _measure_idle,
        entries(LargeCluster),
        (SENT, IDLE),
        (Bar("kB/s that each of 32 idle nodes sends", SENT, 13.0, entry=LargeCluster.name),),
        {"seconds": session.seconds},
    )
    session.measure(scenario)


def _measure_idle(cluster: LargeCluster, options: Options) -> dict[str, float]:
    time.sleep(SETTLING_S)
    bytes_before, cpu_before = int(LOOPBACK_BYTES.read_text()), sum(cluster.cpu_seconds())
    time.sleep(options["seconds"])
    sent = int(LOOPBACK_BYTES.read_text()) - bytes_before
    cpu_seconds = sum(cluster.cpu_seconds()) - cpu_before
    node_seconds = options["seconds"] * cluster.count
    return {
        "bytes_per_second_per_node": sent / node_seconds,
        "idle_ms_per_node": cpu_seconds * 1000 / node_seconds,
    }
