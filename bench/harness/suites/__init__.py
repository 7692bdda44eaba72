"""What `bench/run NAME` measures; a module each."""

from collections.abc import Callable, Collection
from dataclasses import dataclass

from ..session import Session
from . import (
    adapter,
    bars,
    catch_up,
    chat,
    cluster,
    compression,
    connect,
    defaults,
    delivery,
    fanout,
    forward,
    gossip,
    growth,
    idle,
    instructions,
    join,
    kept,
    link,
    memory,
    network,
    presence,
    quotes,
    readme,
    replicated,
    reports,
    scale,
    shared,
    sse,
    store,
    streams,
    sustained,
    tls,
    trader,
    training,
    users,
)


@dataclass(frozen=True)
class Suite:
    """What it is for, and what it does."""

    about: str
    measure: Callable[[Session], None]
    default_rounds: int = 5
    default_seconds: float = 10
    # The parts that `--row` can select.
    rows: Collection[str] = ()


SUITES = {
    "bars": Suite("every promise of one node; exit code 1 if one is missed", bars.suite),
    "readme": Suite("the main comparisons with other servers", readme.suite, rows=readme.ROWS),
    "chat": Suite(
        "3,000 users in 50 rooms each, beside Socket.IO: capacity, cost and a crash",
        chat.suite,
        default_rounds=1,
        default_seconds=60,
        rows=chat.ROWS,
    ),
    "growth": Suite(
        "each operation at its limit and at a tenth of it",
        growth.suite,
        default_rounds=1,
        rows=growth.ROWS,
    ),
    "instructions": Suite(
        "instructions and allocations per operation, by callgrind",
        instructions.suite,
        default_rounds=1,
        rows=instructions.ROWS,
    ),
    "fanout": Suite("one room, by pace", fanout.suite),
    "tls": Suite("one room over TLS, beside Bun", tls.suite),
    "sse": Suite("Server-Sent Events, beside nchan", sse.suite, rows=sse.ROWS),
    "presence": Suite("2,000 users join a presence room, batched and not", presence.suite),
    "reports": Suite(
        "reports to a hook and presence states, by the number of rooms",
        reports.suite,
        default_rounds=3,
        rows=reports.ROWS,
    ),
    "catch-up": Suite("1,000 clients catch up on the same 1,000 events", catch_up.suite),
    "streams": Suite(
        "100 and 2,000 streams through the libraries", streams.suite, default_rounds=1, rows=streams.ROWS
    ),
    "quotes": Suite("many rooms, with conflation and without", quotes.suite),
    "users": Suite("emits to single users through the stream of the API", users.suite),
    "connect": Suite("authenticated connects, in turn and all at once", connect.suite),
    "shared": Suite("connects with sessions that Express keeps in MongoDB", shared.suite),
    "forward": Suite("a restart with logins that a slow application checks", forward.suite),
    "idle": Suite("memory of silent connections", idle.suite),
    "defaults": Suite("recoverable channels beside live ones", defaults.suite, rows=defaults.ROWS),
    "memory": Suite(
        "memory under bursts, churn and overload", memory.suite, default_rounds=1, rows=memory.ROWS
    ),
    "compression": Suite("bytes, CPU and memory with permessage-deflate", compression.suite),
    "delivery": Suite("CPU per delivery by clients, rooms and shards", delivery.suite),
    "cluster": Suite("several nodes beside Socket.IO with Redis; more nodes, rooms", cluster.suite),
    "scale": Suite(
        "cost per operation on 1, 2, 3 and 12 equally busy nodes",
        scale.suite,
        default_rounds=1,
        default_seconds=2,
        rows=scale.ROWS,
    ),
    "kept": Suite("events kept across nodes, beside Socket.IO with Redis streams", kept.suite),
    "replicated": Suite(
        "replicated events beside JetStream and a bare loop", replicated.suite, rows=replicated.ROWS
    ),
    "sustained": Suite("five minutes of replicated events", sustained.suite, default_rounds=1),
    "network": Suite(
        "overload, a burst, a crash and mixed commands on slow and lossy networks",
        network.suite,
        default_rounds=1,
        rows=network.ROWS,
    ),
    "gossip": Suite("traffic and CPU of 32 idle nodes", gossip.suite),
    "link": Suite("a Socket.IO server linked to Tidings, beside itself alone", link.suite),
    "adapter": Suite("Socket.IO with the adapter for Tidings, beside that for Redis", adapter.suite),
    "store": Suite("disk, memory and start of a node by what it stores, and who waits", store.suite),
    "join": Suite("a new node joins a cluster with a million sessions", join.suite),
    "trader": Suite("the executor: orders a second, how soon they are sent, old ones", trader.suite),
    "training": Suite("all of it, for profile-guided optimisation", training.suite),
}
