"""The servers under test: how each is built, started and stopped.

A server serves for the length of a `with` block, as a fresh process, so that no run inherits
another one's memory. To add one, subclass Server or Peer and list it in SERVERS.

base     what all have in common
tidings  Tidings and its variants
peers    Socket.IO, socketioxide, Bun, the floor
redis    what makes servers of Socket.IO one
linked   Socket.IO's application with its clients in Tidings
cluster  several servers that serve as one
chat     clusters that serve a chat
forward  an application under gunicorn, and a node that asks it for logins
memory   nodes with default settings and an optional memory cap
defaults nodes with the default channels
mongo    those that find their sessions in MongoDB
nats     NATS JetStream
nchan    nginx with nchan
profiled single nodes under callgrind
replicas the baseline for replicated events
stored   Tidings on a store that a suite fills
streams  a node for streams, with the libraries
trader   the executor
"""

from .base import Server
from .cluster import (
    LARGER,
    SocketIoPair,
    SocketIoStreams,
    TidingsKeeping,
    TidingsKeepingTrio,
    TidingsPair,
)
from .forward import ForwardTidings
from .linked import (
    AdaptedSocketIoPair,
    DirectSocketIo,
    LinkedSocketIo,
    ProxiedSocketIo,
    RelayedSocketIo,
)
from .mongo import SharedSocketIo, SharedTidings
from .nats import JetStream
from .nchan import Nchan
from .peers import Bun, Floor, JoinedFloor, SocketIo, Socketioxide
from .redis import Redis
from .replicas import ReplicatedFloor
from .stored import StoredTidings
from .streams import StreamTidings
from .tidings import CalmTidings, ConflatedTidings, OneShard, Tidings, TwoShards
from .trader import Executor

SERVERS: tuple[type[Server], ...] = (
    Tidings, ConflatedTidings, CalmTidings, OneShard, TwoShards,
    SocketIo, Socketioxide, Bun, Floor, JoinedFloor, Redis, TidingsPair, *LARGER, SocketIoPair,
    TidingsKeeping, TidingsKeepingTrio, SocketIoStreams, SharedTidings, SharedSocketIo,
    StoredTidings, LinkedSocketIo, ProxiedSocketIo, DirectSocketIo, RelayedSocketIo,
    AdaptedSocketIoPair, Executor, JetStream, ReplicatedFloor, ForwardTidings, Nchan,
    StreamTidings,
)  # fmt: skip
FAMILIES = tuple(dict.fromkeys(server.family for server in SERVERS))
