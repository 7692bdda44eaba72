"""Runs scenarios: every round a fresh process of each server, every round another one first."""

import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from subprocess import TimeoutExpired
from typing import Any, TypeVar

from .figures import MEMORY
from .load import Invalid
from .model import Entry, Report, Scenario
from .paths import RESULTS
from .result import FAILED, Result
from .servers.base import StartError
from .supplies import Supplies

T = TypeVar("T")


@dataclass
class Session:
    """One call of `bench/run`."""

    rounds: int
    # Length of a measurement.
    seconds: float
    # Families of servers that take part.
    families: frozenset[str]
    supplies: Supplies
    # Sizes are a tenth, where a suite has sizes: for a look.
    quick: bool = False
    # The parts of the suite to run; all if empty.
    rows: tuple[str, ...] = ()
    node_counts: tuple[int, ...] = ()
    # The fields of the chat's `Shape` that differ from their defaults.
    chat_shape: Mapping[str, Any] = field(default_factory=dict)
    count_syscalls: bool = False
    # The file for a recording of the nodes by perf.
    profile: Path | None = None
    # The folder for the report and other output.
    out: Path = RESULTS
    # Tables that open the report, each as its rows.
    summaries: list[list[list[str]]] = field(default_factory=list)
    results: list[Result] = field(default_factory=list)
    # What was measured, by name of the server.
    versions: dict[str, str] = field(default_factory=dict)

    def includes(self, row: str) -> bool:
        """Whether this part of the suite is to be run."""
        return not self.rows or row in self.rows

    def select(self, choices: Mapping[str, T]) -> list[T]:
        """Returns the choices that `--row` names, or all if it names none of them."""
        return [choices[row] for row in choices if row in self.rows] or list(choices.values())

    def measure(self, scenario: Scenario) -> Result:
        """Runs a scenario and adds it to the report."""
        result = self.run_rounds(scenario)
        if result.reports:
            self.results.append(result)
        return result

    def run_rounds(self, scenario: Scenario) -> Result:
        """All rounds of a scenario, with those of its servers that take part."""
        chosen = [entry for entry in scenario.entries if entry.server.family in self.families]
        reports: dict[str, list[Report]] = {entry.name: [] for entry in chosen}
        result = Result(scenario, reports)
        if not chosen:
            return result
        for number in range(self.rounds):
            first = number % len(chosen)
            for entry in chosen[first:] + chosen[:first]:
                report = self._run(scenario, entry)
                reports[entry.name].append(report)
                told = _told(scenario, entry, report)
                say(f"{scenario.title}, {number + 1}/{self.rounds}, {told}")
        return result

    def _run(self, scenario: Scenario, entry: Entry) -> Report:
        """One round. A server that fails is said to have failed; the others go on."""
        try:
            with entry.server(scenario.setup, self.supplies) as server:
                report = scenario.run(entry, server)
                self.versions[server.name] = server.version
                return {**report, "entry": entry.name, MEMORY: server.memory_kib()}
        except (Invalid, StartError, TimeoutExpired) as error:
            return {FAILED: str(error), "entry": entry.name}


def say(text: str) -> None:
    """Progress, beside the report on standard output."""
    print(f"bench: {text}", file=sys.stderr)


def _told(scenario: Scenario, entry: Entry, report: Report) -> str:
    if FAILED in report:
        return f"{entry.name}: FAILED: {report[FAILED]}"
    told = (
        f"{value:,.{figure.digits}f} {figure.title}"
        for figure in scenario.figures[:3]
        if (value := figure.of(report)) is not None
    )
    return f"{entry.name}: {', '.join(told)}"
