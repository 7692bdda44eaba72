"""Concurrent streams from one backend process in each language, each read by a client of its own.

Both sizes have the same number of tokens a second. Some streams are stopped in the second quarter.
"""

import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from ..figures import at
from ..load import Invalid, Options
from ..model import Bar, Figure, Scenario, entry
from ..paths import BENCH
from ..servers.streams import APPLICATION, StreamTidings
from ..servers.tidings import HEADERS, KEY
from ..session import Session
from ..usage import measure_usage

SCRIPTS = BENCH / "peers" / "streams"
WRITERS = {"JavaScript": ["node", SCRIPTS / "writer.mjs"], "Python": [sys.executable, SCRIPTS / "writer.py"]}
# Streams, and the tokens a second of each.
ROWS = {"100": (100, 100), "2000": (2000, 5)}
STOPS = 10

STOP = Figure("slowest stop, ms", at("stop_ms"), 0)
WIRE = Figure("bytes per token to a reader", at("wire_bytes"), 0)
FIGURES = (
    Figure("p50 ms", at("p50_ms"), 0, drawn=True),
    Figure("p99 ms", at("p99_ms"), 0, drawn=True),
    STOP,
    WIRE,
    Figure("bytes per token in the history", at("history_bytes"), 0),
    Figure("tokens/s", at("tokens_per_second"), 0),
    *(Figure(f"{name} cores", at("cores", name)) for name in ("writer", "node", "readers")),
)


def suite(session: Session) -> None:
    entries = tuple(entry(StreamTidings, name, writer=command) for name, command in WRITERS.items())
    for count, rate in session.select(ROWS):
        count = max(count // 10, 2 * STOPS) if session.quick else count
        title = f"{count:,} streams of {rate} tokens/s"
        limits = [(STOP, 1000), (WIRE, 50)] if rate == 100 else [(STOP, 1000)]
        bars = tuple(
            Bar(f"{title}, {name}: {it.title}", it, most, entry=name) for it, most in limits for name in WRITERS
        )
        options = {"count": count, "rate": rate, "seconds": session.seconds}
        session.measure(Scenario(title, _run, entries, FIGURES, bars, options))


def _run(node: StreamTidings, options: Options) -> dict[str, Any]:
    count, seconds = options["count"], options["seconds"]
    with (
        _start(node, *options["writer"], APPLICATION, count, options["rate"], seconds) as writer,
        _start(node, "node", SCRIPTS / "reader.mjs", APPLICATION, f"http://{node.target}", count) as readers,
    ):
        pids = {"writer": writer.pid, "node": node.pid, "readers": readers.pid}
        history_before = _history_bytes(node)
        with measure_usage(list(pids.values()), count_syscalls=False) as usage:
            print(file=writer.stdin, flush=True)
            time.sleep(seconds / 4)
            asked_at = [_stop(node, index, pause_s=seconds / 4 / STOPS) for index in range(STOPS)]
            report, stopped_at = json.loads(_read_line(readers)), json.loads(_read_line(writer))
    # On an overloaded node, a stream can finish before its stop arrives.
    if report["outcomes"] != {"finished": count - len(stopped_at), "stopped": len(stopped_at)}:
        raise Invalid(f"the streams ended as {report['outcomes']}")
    return {
        **report,
        "stop_ms": max(at_ms - asked_at[int(index)] for index, at_ms in stopped_at.items()),
        "wire_bytes": report["bytes"] / report["tokens"],
        "history_bytes": (_history_bytes(node) - history_before) / report["tokens"],
        "tokens_per_second": report["tokens"] / usage.seconds,
        "cores": {name: usage.cores([pid]) for name, pid in pids.items()},
    }


@contextmanager
def _start(node: StreamTidings, *command: object) -> Iterator[subprocess.Popen[str]]:
    """Yields a script once it is ready."""
    env = {**os.environ, "TIDINGS_URL": node.private, "TIDINGS_API_KEY": KEY}
    pipe = subprocess.PIPE
    with subprocess.Popen([str(it) for it in command], stdin=pipe, stdout=pipe, text=True, env=env) as process:
        try:
            _read_line(process)
            yield process
        finally:
            process.kill()


def _read_line(process: subprocess.Popen[str]) -> str:
    if not (line := process.stdout and process.stdout.readline()):
        raise Invalid(f"{process.args!r} has ended")
    return line


def _stop(node: StreamTidings, index: int, pause_s: float) -> float:
    """Returns the time of the request, in Unix milliseconds."""
    time.sleep(pause_s)
    room = f"answer:user-{index}:{index:036}"
    emits = [
        {"room": room, "event": "end", "data": {"outcome": "stopped"}},
        {"room": "answer:~:~", "event": "end", "except": room},
    ]
    asked_at, api = time.time() * 1000, node.api()
    api.request("POST", "/api/v1/emit/batch", json.dumps(emits), HEADERS)
    api.getresponse().read()
    api.close()
    return asked_at


def _history_bytes(node: StreamTidings) -> int:
    metrics = node.call("GET", "/metrics")[1].decode()
    return int(re.findall(r'^tidings_memory_bytes\{use="history"\} (\d+)', metrics, re.MULTILINE)[0])
