"""Replicated events on three nodes, beside NATS JetStream and a baseline with as many copies.

Each keeps two copies in files. Events enter at the first node, and each goes to one of the
connections on the last. Tidings keeps an order per room, and JetStream one stream for all subjects.
Counts per event are sampled while the load runs, against the server's own count of events, which
the baseline lacks. TCP segments include those of the load generator.
"""

import json
import subprocess
import time
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial

from .. import load
from ..figures import LOAD_CORES, SERVER_CORES, at
from ..model import Bar, Figure, Scenario, entries
from ..paths import TARGET
from ..servers.cluster import Several, TidingsKeepingTrio
from ..servers.nats import JetStream
from ..servers.replicas import ReplicatedFloor
from ..session import Session
from ..usage import COUNTS, measure_usage
from . import kept

CALLERS = 64
# What a node accepts on one stream before it responds.
PIPELINE_DEPTH = 256
# Half of the generator's warm-up, so that a sample of `seconds` ends before the load does.
SAMPLE_DELAY_S = 1
POLL_S = 0.05
ROWS = ("callers", "stream")
RATE = Figure("emits/s", at("emits_per_second"), 0, drawn=True)


def suite(session: Session) -> None:
    """Measures callers that wait for each response, then one that pipelines."""
    if session.includes("callers"):
        session.measure(_scenario(session, f"{CALLERS} callers", CALLERS, 1, target=1.5))
    if session.includes("stream"):
        session.measure(_scenario(session, "one pipelining caller", 1, PIPELINE_DEPTH, target=1))


def start_publishing(
    pool: ThreadPoolExecutor, server: TidingsKeepingTrio | JetStream, options: load.Options
) -> Future[dict[str, object]]:
    """Starts the load, and returns its future report once events are flowing."""
    publishing = pool.submit(_publish, server, options)
    while not (publishing.done() or server.count_events()):
        time.sleep(POLL_S)
    time.sleep(SAMPLE_DELAY_S)
    return publishing


def _scenario(
    session: Session, callers: str, connections: int, pipeline: int, target: float
) -> Scenario:
    title = f"replicated events per second, {callers}, relative to JetStream"
    return Scenario(
        f"replicated events on three nodes, {callers}; counts are per event",
        partial(_run, count_syscalls=session.count_syscalls),
        entries(TidingsKeepingTrio, JetStream, ReplicatedFloor),
        (RATE, kept.CPU_PER_EMIT, *COUNTS, SERVER_CORES, LOAD_CORES),
        (Bar(title, RATE, at_least=target, against=JetStream.name, entry=TidingsKeepingTrio.name),),
        {"connections": connections, "pipeline": pipeline, "seconds": session.seconds},
    )


def _run(server: Several, options: load.Options, count_syscalls: bool) -> dict[str, object]:
    if not isinstance(server, TidingsKeepingTrio | JetStream):
        return _publish(server, options)
    with ThreadPoolExecutor(1) as pool:
        publishing = start_publishing(pool, server, options)
        with measure_usage(server.pids, count_syscalls) as usage:
            before = server.count_events()
            time.sleep(options["seconds"])
            events = server.count_events() - before
        return {**publishing.result(), **(usage.counts_per(events) if events else {})}


def _publish(server: Several, options: load.Options) -> dict[str, object]:
    if isinstance(server, JetStream):
        return _publish_to_jetstream(server, options)
    flags = {
        "clients": kept.CLIENTS,
        "subscribe": kept.JOIN,
        "rate": 0,
        "seconds": options["seconds"],
        "connections": options["connections"],
        "in-flight": options["connections"] * options["pipeline"],
    }
    if options["pipeline"] > 1:
        flags |= {"stream": True, "batch": 16}
        server.stream_url = server.members[0].stream_url
    return load.to_users(server, '"room":"mine:user-{room}"', flags)


def _publish_to_jetstream(server: JetStream, options: load.Options) -> dict[str, object]:
    flags = {
        **options,
        "publish-to": server.members[0].target,
        "receive-from": server.target,
        "clients": kept.CLIENTS,
        "payload": load.EVENT.replace("{now}", "1" * 15).replace("{seq}", "1" * 6),
    }
    command = [
        str(TARGET / "tidings-load"),
        "jetstream",
        *(f"--{name}={value}" for name, value in flags.items()),
        *(f"--pid={pid}" for pid in server.pids),
    ]
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=load.TIMEOUT_S, check=False
    )
    if done.returncode != 0:
        raise load.Invalid(f"{server.name}: {done.stderr.strip()} {done.stdout.strip()}")
    report: dict[str, object] = json.loads(done.stdout)
    return report
