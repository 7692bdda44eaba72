"""Clusters that serve a chat to users with HS256 tokens."""

import subprocess
from pathlib import Path

from ..paths import PREVIOUS
from .cluster import Several, SocketIoStreams
from .defaults import ThreeNodes
from .emulated import EmulatedCluster, inherited_settings
from .peers import SocketIo
from .tokens import SECRET

CHANNELS = '[channels.chat]\nrooms = ["chat:{id}"]\nopen = true\nclass = "recoverable"\n'
# Restores the only limit that a `Deployment` turns off.
DEFAULT_LIMITS = {"TIDINGS_LIMITS__CONNECTIONS_PER_MINUTE_PER_IP": "auto"}


class ChatCluster(ThreeNodes):
    """Three nodes with default limits."""

    name = "tidings, 3 nodes"
    channels = CHANNELS
    settings = DEFAULT_LIMITS

    def _read_version(self) -> str:
        return subprocess.check_output([self.program, "--version"], text=True).strip()

    def _prepare_node(self, name: str) -> dict[str, str]:
        return inherited_settings() | super()._prepare_node(name)


class ChatNode(ChatCluster):
    """One node with default limits."""

    name = "tidings, 1 node"
    count = 1

    def _is_settled(self) -> bool:
        return self.members[0].is_healthy()


class RestartedChatCluster(ChatCluster):
    """Three nodes after a rolling restart, which gives their slots new epochs."""

    def gather(self) -> None:
        super().gather()
        for node in self.members:
            node.drain()
            node.serve()
            self._settle()


class PreviousChatCluster(RestartedChatCluster):
    """The same with the release in `PREVIOUS_PROGRAM`."""

    name = "previous tidings, 3 nodes"
    program = Path(PREVIOUS or "").absolute()

    def start(self, folder: Path) -> None:
        super().start(folder)
        self.version = self._read_version()


class PairedChatClusters(Several):
    """A cluster of this build and one of the previous build."""

    name = "tidings, × previous"
    family = "tidings"

    def gather(self) -> None:
        self.clusters = [ChatCluster(self.setup, self.supplies) for _ in range(2)]
        self.clusters[1].program = PreviousChatCluster.program
        for cluster in self.clusters:
            self._stack.enter_context(cluster)
        self.members = [node for it in self.clusters for node in it.members]


class TrainingChatCluster(ChatCluster):
    """Three nodes that exit normally, because a killed process writes no profile."""

    def __exit__(self, *_: object) -> None:
        try:
            for node in self.members:
                node.drain()
        finally:
            super().__exit__()


class DistantChatCluster(EmulatedCluster):
    """Three nodes with default limits, far apart."""

    name = "tidings, 3 nodes, 80 ms"
    channels = CHANNELS
    settings = DEFAULT_LIMITS
    rtt_ms = 80


class SocketIoChat(SocketIoStreams):
    """Three servers with the Redis Streams adapter and connection state recovery."""

    how = SocketIoStreams.how | {"JWT_SECRET": SECRET}


class SocketIoChatProcess(Several):
    """One server with connection state recovery in its memory."""

    name = "socket.io, 1 process"
    family = "socket.io"

    def gather(self) -> None:
        self.begin(_SocketIoWithTokens)


class _SocketIoWithTokens(SocketIo):
    def _environment(self) -> dict[str, str]:
        return {"JWT_SECRET": SECRET}
