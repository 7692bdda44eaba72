"""Replicated events flat out for five minutes, so that the history is full and expiring."""

import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from ..figures import PEAK_MIB, at
from ..load import Options
from ..model import Bar, Figure, Scenario, entries
from ..servers.cluster import TidingsKeepingTrio
from ..session import Session
from . import replicated

PERIODS = 5
PERIOD_S, QUICK_PERIOD_S = 60, 1
RATIO = Figure("last period's rate / first's", at("rate_ratio"), drawn=True)


def suite(session: Session) -> None:
    """Uses the stream route, which fills the history fastest."""
    period_s = QUICK_PERIOD_S if session.quick else PERIOD_S
    rates = (Figure(f"emits/s in period {n + 1}", at(f"rate_{n}"), 0) for n in range(PERIODS))
    title = "replicated events per second, last period relative to the first"
    scenario = Scenario(
        f"replicated events through the stream route, for {PERIODS} periods of {period_s} s",
        _run,
        entries(TidingsKeepingTrio),
        (RATIO, *rates, PEAK_MIB),
        (Bar(title, RATIO, at_least=0.8, entry=TidingsKeepingTrio.name),),
        {"connections": 1, "pipeline": replicated.PIPELINE_DEPTH, "seconds": PERIODS * period_s},
    )
    session.measure(scenario)


def _run(cluster: TidingsKeepingTrio, options: Options) -> dict[str, Any]:
    with ThreadPoolExecutor(1) as pool:
        publishing = replicated.start_publishing(pool, cluster, options)
        rates = [_measure_rate(cluster, options["seconds"] / PERIODS) for _ in range(PERIODS)]
        return {
            **publishing.result(),
            **{f"rate_{period}": rate for period, rate in enumerate(rates)},
            "rate_ratio": rates[-1] / rates[0] if rates[0] else None,
        }


def _measure_rate(cluster: TidingsKeepingTrio, seconds: float) -> float:
    before, started_at = cluster.count_events(), time.monotonic()
    time.sleep(seconds)
    return (cluster.count_events() - before) / (time.monotonic() - started_at)
