"""Each operation at a limit and at a tenth of it. Each row and size gets a new cluster."""

from dataclasses import dataclass, replace
from statistics import median

from ..figures import at
from ..growth import meter, operations
from ..growth.ratios import COSTS, FACTOR, TOLERANCE, Cost, Measurement, job_ratio
from ..model import Bar, Figure, Scenario, entry
from ..result import FAILED, Result
from ..servers.emulated import GrowthCluster, inherited_settings
from ..session import Session
from .memory import QUICK_DIVISOR, async_runner


@dataclass(frozen=True)
class Row:
    """A size that grows, and the operations that it may affect."""

    title: str
    limit: int
    operations: meter.Operations


ROWS = {
    "rooms": Row("rooms per client", 50, operations.rooms_per_client),
    "targets": Row("targets per command", operations.MAX_TARGETS, operations.targets_per_command),
    # Only `limits.connections` bounds a room, and one machine cannot reach that.
    "members": Row("members per room", 5000, operations.members_per_room),
    "stored": Row("KiB stored per node", GrowthCluster.history_kib, operations.stored_bytes),
}
SMALL, LARGE = "a tenth", "the limit"
MEASURED = Figure("operations", lambda report: len(report["operations"]), 0)
EXCESSES = Figure("costs that outgrow their job", at("excesses"), 0)

# An operation's measurements at both sizes in one round.
Pair = tuple[Measurement, Measurement]


def suite(session: Session) -> None:
    """Measures the selected rows."""
    if settings := inherited_settings():
        session.versions["settings from the environment"] = ", ".join(settings)
    for row in session.select(ROWS):
        if session.quick:
            row = replace(row, limit=max(FACTOR, row.limit // QUICK_DIVISOR))
        result = session.measure(scenario(row))
        if result.reports:
            session.summaries.append(compare(result))


def scenario(row: Row) -> Scenario:
    sizes = {SMALL: row.limit // FACTOR, LARGE: row.limit}
    return Scenario(
        f"{sizes[SMALL]:,} → {sizes[LARGE]:,} {row.title}",
        async_runner(meter.measure),
        tuple(entry(GrowthCluster, name, size=size) for name, size in sizes.items()),
        (MEASURED, EXCESSES),
        (Bar(f"{row.title}: {EXCESSES.title}", EXCESSES, 0, entry=LARGE),),
        options={"operations": row.operations},
    )


def compare(result: Result) -> list[list[str]]:
    """Returns the table of ratios, and adds `EXCESSES` to the reports at the limit."""
    rounds: dict[str, list[Pair]] = {}
    for small, large in zip(result.reports[SMALL], result.reports[LARGE], strict=True):
        if FAILED not in small and FAILED not in large:
            for title, measured in large["operations"].items():
                rounds.setdefault(title, []).append((small["operations"][title], measured))
    if not result.failures():
        excesses = sum(_outgrows_job(cost, pairs) for pairs in rounds.values() for cost in COSTS)
        for report in result.reports[LARGE]:
            report["excesses"] = excesses
    titles = (f"{it.title}, {it.unit}" if it.unit else it.title for it in COSTS)
    rows = (
        [title, f"× {job_ratio(pairs[0][0])}", *(_cell(cost, pairs) for cost in COSTS)]
        for title, pairs in rounds.items()
    )
    return [[result.scenario.title, "job", *titles], *rows]


def _outgrows_job(cost: Cost, pairs: list[Pair]) -> bool:
    return median(cost.excess(*pair) for pair in pairs) > TOLERANCE


def _cell(cost: Cost, pairs: list[Pair]) -> str:
    sizes = list(zip(*pairs, strict=True))
    small, large = (median(map(cost.per_operation, size)) for size in sizes)
    is_noise = [median(it[cost.key] for it in size) < cost.resolution for size in sizes]
    sign = "≥" if is_noise[0] else "≤" if is_noise[1] else "×"
    ratio = "–" if all(is_noise) else f"{sign} {median(cost.ratio(*it) for it in pairs):.1f}"
    emphasis = "**" if _outgrows_job(cost, pairs) else ""
    return f"{emphasis}{ratio}{emphasis} ({small:,.1f} → {large:,.1f})"
