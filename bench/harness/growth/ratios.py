"""Compares an operation's costs at a limit with those at a tenth of it."""

from collections.abc import Mapping
from dataclasses import dataclass

FACTOR = 10
# A cost may grow this much faster than its job.
TOLERANCE = 2

# The result of `meter` for one operation at one size.
Measurement = Mapping[str, float]


@dataclass(frozen=True)
class Cost:
    """One resource in a `Measurement`."""

    title: str
    key: str
    # Smaller measurements are noise, and count as this value in ratios.
    resolution: float
    unit: str = "kB"
    scale: float = 1e-3
    # Whether the measurement is a sum over the repetitions.
    is_total: bool = True
    # Whether a larger job may cost more.
    follows_job: bool = True

    def per_operation(self, measured: Measurement) -> float:
        """Returns the cost in `unit`."""
        repeats = measured["repeats"] if self.is_total else 1
        return max(0, measured[self.key]) * self.scale / repeats

    def ratio(self, small: Measurement, large: Measurement) -> float:
        return max(large[self.key], self.resolution) / max(small[self.key], self.resolution)

    def excess(self, small: Measurement, large: Measurement) -> float:
        """Returns how many times faster than its job the cost grows."""
        return self.ratio(small, large) / (job_ratio(large) if self.follows_job else 1)


COSTS = (
    Cost("CPU", "cpu_s", 0.02, "ms", 1e3),
    Cost("retained memory", "counted_bytes", 200e3),
    Cost("peak memory", "peak_bytes", 8e6, "MB", 1e-6, is_total=False),
    Cost("disk writes", "disk_bytes", 100e3),
    Cost("traffic between nodes", "link_bytes", 50e3),
    # They vary by about that much with the node that happens to own a room.
    Cost("round trips", "round_trips", 3, "", 1, is_total=False, follows_job=False),
)


def job_ratio(measured: Measurement) -> int:
    return FACTOR if measured["grows"] else 1
