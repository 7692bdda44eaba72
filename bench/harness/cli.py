"""Arguments, and the order of things."""

import argparse
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from . import install, machine, report
from .chat.workload import MIN_ROOMS_PER_USER
from .paths import PREVIOUS, RESULTS
from .servers import FAMILIES, SERVERS
from .session import Session, say
from .suites import SUITES, memory
from .supplies import Supplies

BAR_MISSED = 1
FAILED = 2


def main() -> int:
    """Runs what the arguments ask for; 1 when a bar was missed, 2 when nothing could be said."""
    options = _arguments()
    machine.raise_file_limit()
    if machine.load() > machine.BUSY:
        say(f"the machine is busy (load {machine.load():.1f}): figures will vary")
    try:
        if not options.no_build:
            _build(options.only or FAMILIES)
        return _measure(options)
    except (OSError, ValueError, install.InstallError, subprocess.SubprocessError) as error:
        say(str(error))
        return FAILED


def _build(families: Sequence[str]) -> None:
    """Everything first: a build between two runs would disturb the second, and one that fails
    would cost those before it."""
    install.cargo("tidings-bench")
    for build in dict.fromkeys(server.build for server in SERVERS if server.family in families):
        build()


def _measure(options: argparse.Namespace) -> int:
    load = machine.load()
    with tempfile.TemporaryDirectory(prefix="tidings-bench-") as folder:
        families = frozenset(options.only or FAMILIES)
        supplies = Supplies(Path(folder))
        session = Session(
            options.rounds,
            options.seconds,
            families,
            supplies,
            options.quick,
            rows=tuple(options.row or ()),
            node_counts=(options.nodes,) if options.nodes else (),
            chat_shape=_read_chat_shape(options),
            count_syscalls=options.syscalls,
            profile=options.profile,
            out=options.out,
        )
        SUITES[options.suite].measure(session)
    return _finish(session, options, load)


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="bench/run",
        description="Measures Tidings beside its peers, in turn, on this machine.",
        formatter_class=argparse.RawDescriptionHelpFormatter,
        epilog="\n".join(f"  {name:16} {suite.about}" for name, suite in SUITES.items()),
    )
    parser.add_argument("suite", choices=SUITES, metavar="SUITE", help="what to measure; see below")
    once = ", ".join(f"`{name}`" for name, it in SUITES.items() if it.default_rounds == 1)
    parser.add_argument("--rounds", type=int, help=f"times each is run (default 5; {once}: 1)")
    parser.add_argument(
        "--seconds",
        type=float,
        help="length of a measurement (default 10; `chat`: 60; at least 5, but 2 in `scale`)",
    )
    parser.add_argument(
        "--only", action="append", choices=FAMILIES, help="this server only; may be given again"
    )
    parser.add_argument(
        "--quick",
        action="store_true",
        help="a tenth of the load in `store`, `join`, `memory`, `catch-up`, `scale`, `chat`,"
        " `streams` and `growth`; five seconds of `sustained`",
    )
    rows = "; ".join(f"`{name}`: {', '.join(it.rows)}" for name, it in SUITES.items() if it.rows)
    parser.add_argument("--row", action="append", help=f"this part only; repeatable ({rows})")
    parser.add_argument(
        "--syscalls",
        action="store_true",
        help="count system calls in `scale` and `replicated` with perf, which slows them",
    )
    parser.add_argument(
        "--profile",
        type=Path,
        metavar="FILE",
        help="record the nodes of `chat` with perf, which slows them, and print their CPU by task",
    )
    parser.add_argument(
        "--nodes", type=int, choices=memory.NODE_COUNTS, help="`memory` on this many nodes only"
    )
    parser.add_argument("--users", type=int, help="size of `chat` (default 3000); emits scale too")
    parser.add_argument("--rooms-per-user", type=int, metavar="N", help="in `chat` (default 50)")
    parser.add_argument("--load", type=float, help="factor for the emits and reconnects of `chat`")
    parser.add_argument("--no-build", action="store_true", help="use what was built before")
    parser.add_argument("--out", type=Path, default=RESULTS, help="folder for the report")
    options = parser.parse_args()
    if options.nodes and options.suite != "memory":
        parser.error("--nodes applies only to the memory suite")
    if options.profile and options.suite != "chat":
        parser.error("--profile applies only to the chat suite")
    if (shape := _read_chat_shape(options)) and options.suite != "chat":
        parser.error("--users, --rooms-per-user and --load apply only to the chat suite")
    if min(shape.values(), default=1) <= 0:
        parser.error("--users, --rooms-per-user and --load must be positive")
    if shape.get("rooms_per_user", MIN_ROOMS_PER_USER) < MIN_ROOMS_PER_USER:
        parser.error(f"--rooms-per-user must be at least {MIN_ROOMS_PER_USER}")
    if "pair" in (options.row or ()) and not PREVIOUS:
        parser.error("--row pair needs the other build in PREVIOUS_PROGRAM")
    if not set(options.row or ()) <= set(SUITES[options.suite].rows):
        parser.error(f"--row must name a part of the suite ({rows})")
    if options.rounds is None:
        options.rounds = SUITES[options.suite].default_rounds
    if options.seconds is None:
        options.seconds = SUITES[options.suite].default_seconds
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    return options


def _read_chat_shape(options: argparse.Namespace) -> dict[str, float]:
    values = {name: getattr(options, name) for name in ("users", "rooms_per_user", "load")}
    return {name: value for name, value in values.items() if value is not None}


def _finish(session: Session, options: argparse.Namespace, load: float) -> int:
    """Prints and writes what was found."""
    facts = {
        "measured": f"{datetime.now(UTC):%Y-%m-%d %H:%M} UTC, {options.rounds} rounds in turn,"
        " median (least–most)",
        "command": f"`{shlex.join(['bench/run', *sys.argv[1:]])}`",
        "machine": f"{machine.describe()}; load {load:.1f} before",
        **({"build": "none; the programs may be older than this tree"} if options.no_build else {}),
        **session.versions,
    }
    name = f"{options.suite}-{datetime.now(UTC):%Y%m%dT%H%M%SZ}"
    text = report.markdown(session, facts, f"{name}.svg")
    print(text)
    say(f"written to {report.save(session, options.out, name, text)}")
    return 0 if report.is_met(session) else BAR_MISSED
