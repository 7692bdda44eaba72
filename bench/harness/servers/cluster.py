"""Several servers that serve as one: clients come to the last, emits to the first."""

import json
import re
import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from .. import machine
from ..paths import TIDINGS
from .base import Server
from .peers import SocketIo
from .redis import Redis
from .tidings import Tidings

# Classes of rooms, each with an owner and a copy.
SLOTS = 256
# The limit of each node in comparisons with a full history. A few seconds of load reach it.
HISTORY_MIB = 16
# A room of each user's, whose events are kept for clients that come back.
KEPT = """
[channels.mine]
rooms = ["mine:{user}"]
class = "recoverable"
"""


def member_config(name: str, key: Path, seeds: list[str]) -> str:
    """Returns the settings of a cluster node on loopback. They end in the `[cluster]` table."""
    return f"""
[node]
name = "{name}"
[cluster]
key = "{key}"
listen = "127.0.0.1:0"
seeds = {json.dumps(seeds)}
"""


class ClusterNode(Tidings):
    """One of several; told by its maker where the others are."""

    def join(self, folder: Path, key: Path, name: str, seeds: list[str], more: str) -> None:
        self.config = member_config(name, key, seeds) + more + Tidings.config
        self.data = folder / "data"
        self.launch(folder, self.data)
        self.cluster = json.loads((self.data / "listening.json").read_text())["cluster"]

    def start(self, folder: Path) -> None:
        """Its maker starts it."""

    def sees(self, what: str = "cluster") -> dict:
        """The cluster as it sees it."""
        return json.loads(self.call("GET", f"/api/v1/{what}")[1])

    def is_in_step(self, others: int) -> bool:
        """Whether it knows so many others and their rooms, and they its own."""
        said = self.sees()
        good = [
            peer
            for peer in said["peers"]
            if peer["alive"] and peer["linked"] and peer["inStep"] and peer["behind"] == 0
        ]
        return len(good) == others

    def series(self, name: str) -> dict[str, float]:
        """Returns a metric's values by their labels."""
        text = self.call("GET", "/metrics")[1].decode()
        samples = re.findall(rf"^{name}(?:\{{(.*)\}})? (\S+)$", text, re.MULTILINE)
        return {labels: float(value) for labels, value in samples}

    def metric(self, name: str) -> float | None:
        """Returns the sum of a metric's values, or None if the node does not have it."""
        values = self.series(name).values()
        return sum(values) if values else None

    def count_evicted_events(self) -> int:
        return int(self.series("tidings_evictions_total")['item="event"'])

    def copied_slots(self) -> int:
        """How many it owns and has copied to another."""
        owned = (slot["owned"] for slot in self.sees("cluster/slots")["slots"])
        return sum(1 for one in owned if one and len(one["copies"]) > 1)


class Several(Server):
    """What several servers have in common: they start together, and all their work counts."""

    def start(self, folder: Path) -> None:
        self._stack = ExitStack()
        self.folder = folder
        # Those that clients and emits can come to.
        self.members: list[Any] = []
        self.gather()
        first, last = self.members[0], self.members[-1]
        self.process = None
        self.version = last.version
        self.target = last.target
        self.emit_url = first.emit_url

    def gather(self) -> None:
        """Starts the members."""
        raise NotImplementedError

    def begin(self, kind: type[Server], **told: object) -> Any:
        """Starts a member, which is told of others by its attributes."""
        member = kind(self.setup, self.supplies)
        vars(member).update(told)
        self.members.append(self._stack.enter_context(member))
        return member

    @property
    def pid(self) -> int:
        return self.members[-1].pid

    @property
    def pids(self) -> list[int]:
        """All processes."""
        return [self.pid, *self.beside]

    @property
    def beside(self) -> list[int]:
        return [member.pid for member in self.members[:-1]]

    def cpu_seconds(self) -> list[float]:
        """Of each process."""
        return [machine.cpu_seconds(pid) for pid in self.pids]

    def into_last(self) -> int:
        """Bytes that the last has received from the others so far."""
        raise NotImplementedError

    def __exit__(self, *_):
        self._stack.close()
        super().__exit__()


class TidingsPair(Several):
    """Tidings on two nodes, or more."""

    name = "tidings, 2 nodes"
    family = "tidings"
    emit_headers = Tidings.emit_headers
    count = 2
    # Further configuration.
    more = ""

    @classmethod
    def build(cls) -> None:
        Tidings.build()

    def gather(self) -> None:
        self.key = self.folder / "cluster.key"
        made = [str(TIDINGS), "cluster", "key", str(self.key)]
        subprocess.run(made, check=True, stdout=subprocess.DEVNULL)
        for _ in range(self.count):
            self.add()
        self.settle()

    def add(self) -> None:
        """Starts a further node."""
        seeds = [known.cluster for known in self.members[:1]]
        node = self.begin(ClusterNode)
        number = len(self.members)
        folder = self.folder / f"node-{number}"
        folder.mkdir()
        # The first founds the cluster alone, because the others need its address.
        size = self.count if seeds else 1
        node.join(folder, self.key, f"node-{number}", seeds, f"size = {size}\n{self.more}")

    def settle(self) -> None:
        """Waits until all know all."""
        self.members[0]._wait(lambda: self.is_in_step() or None)

    def is_in_step(self) -> bool:
        """Whether all know all."""
        others = len(self.members) - 1
        return all(node.is_in_step(others) for node in self.members)

    def into_last(self) -> int:
        name = f"node-{len(self.members)}"
        seen = (node.sees()["peers"] for node in self.members[:-1])
        return sum(peer["sentBytes"] for peers in seen for peer in peers if peer["name"] == name)


def _of(count: int) -> type[TidingsPair]:
    """The same with as many nodes."""
    about = {"name": f"tidings, {count} nodes", "count": count}
    return type(f"Tidings{count}", (TidingsPair,), about)


LARGER = (_of(3), _of(5), _of(10))


class TidingsKeeping(Tidings):
    """Tidings that keeps what is sent to single users, on one node."""

    name = "tidings, 1 node, kept"
    config = KEPT + Tidings.config


class TidingsKeepingTrio(TidingsPair):
    """The same on three: each event is on the disks of two when it is answered."""

    name = "tidings, 3 nodes, kept"
    count = 3
    more = KEPT

    def settle(self) -> None:
        super().settle()
        self.members[0]._wait(lambda: self._are_all_copied() or None)

    def count_events(self) -> int:
        """Returns the number of emits that the first node's API has answered."""
        return int(self.members[0].metric("tidings_api_emits_total") or 0)

    def _are_all_copied(self) -> bool:
        return sum(node.copied_slots() for node in self.members) == SLOTS


class LimitedTrio(TidingsKeepingTrio):
    """The same with a small history."""

    more = f'{KEPT}[recovery]\nmemory = "{HISTORY_MIB}MiB"\n'

    def is_full(self) -> bool:
        return all(node.count_evicted_events() for node in self.members)

    def count_evicted_events(self) -> int:
        """Returns the number of evicted events. Each is evicted on two nodes."""
        return sum(node.count_evicted_events() for node in self.members) // 2


class _Adapted(SocketIo):
    """Socket.IO with a Redis."""

    redis: Redis
    how: dict[str, str] = {}

    def _environment(self) -> dict[str, str]:
        url = f"redis://127.0.0.1:{self.redis.port}"
        return {**super()._environment(), "REDIS_URL": url, **self.how}


class SocketIoPair(Several):
    """Socket.IO on two nodes, with Redis and its adapter between them."""

    name = "socket.io, 2 nodes and redis"
    family = "socket.io"
    count = 2
    how: dict[str, str] = {}

    @classmethod
    def build(cls) -> None:
        Redis.build()
        SocketIo.build()

    def gather(self) -> None:
        self.redis = self._stack.enter_context(Redis(self.setup, self.supplies))
        for _ in range(self.count):
            self.begin(_Adapted, redis=self.redis, how=self.how)

    @property
    def beside(self) -> list[int]:
        return [*super().beside, self.redis.pid]

    def into_last(self) -> int:
        """By the kernel's count of its connections to Redis."""
        command = ["ss", "-tniHOp", "state", "established", f"dport = :{self.redis.port}"]
        said = subprocess.run(command, capture_output=True, text=True, check=True).stdout
        ours = (line for line in said.splitlines() if f"pid={self.pid}," in line)
        found = (
            part for line in ours for part in line.split() if part.startswith("bytes_received:")
        )
        return sum(int(part.partition(":")[2]) for part in found)


class SocketIoStreams(SocketIoPair):
    """Three nodes with the adapter that keeps what is sent in a stream of Redis'."""

    name = "socket.io, 3 nodes, redis"
    count = 3
    how = {"REDIS_STREAMS": "1"}
