"""Replicated events on three nodes, beside NATS JetStream and a baseline with as many copies."""

import json
import subprocess

from .. import load
from ..figures import LOAD_CORES, SERVER_CORES, at
from ..model import Bar, Figure, Scenario, entries
from ..paths import TARGET
from ..servers.cluster import Several, TidingsKeepingTrio
from ..servers.nats import JetStream
from ..servers.replicas import ReplicatedFloor
from ..session import Session
from . import kept

CALLERS = 64
# What a node accepts on one stream before it responds.
PIPELINE_DEPTH = 256
RATE = Figure("emits/s", at("emits_per_second"), 0, drawn=True)


def suite(session: Session) -> None:
    """Measures callers that wait for each response, then one that pipelines."""
    session.measure(_scenario(f"{CALLERS} callers", CALLERS, 1, session.seconds))
    session.measure(_scenario("one pipelining caller", 1, PIPELINE_DEPTH, session.seconds))


def _scenario(callers: str, connections: int, pipeline: int, seconds: float) -> Scenario:
    title = f"time per replicated event, {callers}, relative to JetStream"
    return Scenario(
        f"replicated events on three nodes, {callers}",
        _publish,
        entries(TidingsKeepingTrio, JetStream, ReplicatedFloor),
        (RATE, kept.CPU_PER_EMIT, SERVER_CORES, LOAD_CORES),
        (Bar(title, kept.APART, 1 / 1.5, JetStream.name, entry=TidingsKeepingTrio.name),),
        {"connections": connections, "pipeline": pipeline, "seconds": seconds},
    )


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
