"""The application that stands for Socket.IO, its clients in Tidings by one changed import."""

import os
from pathlib import Path

from .. import install
from ..paths import PEER_BUILD, TARGET
from .base import Peer, commit, free_port
from .cluster import Several
from .peers import SocketIo
from .tidings import KEY, Tidings

APPLICATION = PEER_BUILD / "linked"


class _Node(Tidings):
    """The node that has its clients."""

    config = """
[[namespaces]]
name = "/"
linked = true
"""
    watchlist = ""


class _Application(SocketIo):
    """The application, told where the node is by its maker."""

    node: Tidings
    # The variable that names the package, which selects how the application uses it.
    package_variable = "TIDINGS_PACKAGE"

    def _environment(self) -> dict[str, str]:
        package = APPLICATION / "node_modules" / "@tidings" / "socket.io" / "index.mjs"
        linked = {
            self.package_variable: os.environ.get("TIDINGS_PACKAGE", str(package)),
            "TIDINGS_URL": f"http://{self.node.private}",
            "TIDINGS_API_KEY": KEY,
        }
        return {**super()._environment(), **linked}


class LinkedSocketIo(Several):
    """Both: clients come to the node, emits to the application."""

    name = "socket.io, linked"
    family = "tidings"

    @classmethod
    def build(cls) -> None:
        Tidings.build()
        SocketIo.build()
        install.package(APPLICATION)

    def gather(self) -> None:
        self.begin(_Application, node=self.begin(_Node))
        # Clients come to the last.
        self.members.reverse()


class ProxiedSocketIo(LinkedSocketIo):
    """Clients connect to the application's own port. Only the application's CPU time counts."""

    name = "socket.io, own port"

    def gather(self) -> None:
        self.begin(_Application, node=self.begin(_Node))

    @property
    def beside(self) -> list[int]:
        return []


class DirectSocketIo(ProxiedSocketIo):
    """Clients connect to the node. Only the application's CPU time counts."""

    name = "socket.io, node's port"

    def start(self, folder: Path) -> None:
        super().start(folder)
        self.target = self.members[0].target


class AdaptedSocketIoPair(LinkedSocketIo):
    """Two unmodified Socket.IO servers with the package's adapter, and a node between them."""

    name = "socket.io, 2 nodes and tidings"

    def gather(self) -> None:
        self.node = self._stack.enter_context(Tidings(self.setup, self.supplies))
        for _ in range(2):
            self.begin(_Application, node=self.node, package_variable="TIDINGS_ADAPTER")

    @property
    def beside(self) -> list[int]:
        return [*super().beside, self.node.pid]


class _PubSubNode(Tidings):
    """A node with `listen.pubsub`."""

    def _environment(self) -> dict[str, str]:
        self.pubsub = f"127.0.0.1:{free_port()}"
        return {**super()._environment(), "TIDINGS_LISTEN__PUBSUB": self.pubsub}


class _RedisApplication(SocketIo):
    """The application with the Redis adapter, whose URL names a node."""

    node: _PubSubNode

    def _environment(self) -> dict[str, str]:
        return {**super()._environment(), "REDIS_URL": f"redis://:{KEY}@{self.node.pubsub}"}


class PubSubSocketIoPair(AdaptedSocketIoPair):
    """Two Socket.IO servers with the unmodified Redis adapter, and a node in the place of Redis."""

    name = "socket.io, 2 nodes and listen.pubsub"

    def gather(self) -> None:
        self.node = self._stack.enter_context(_PubSubNode(self.setup, self.supplies))
        for _ in range(2):
            self.begin(_RedisApplication, node=self.node)


class _Relay(Peer):
    """Hands bytes on to a server, and does nothing else."""

    server: SocketIo

    def command(self) -> list:
        return [TARGET / "tidings-relay", self.server.target]

    def say_version(self, version: str) -> str:
        return commit()


class RelayedSocketIo(Several):
    """Socket.IO with such a process before it: no linked server can answer sooner."""

    name = "socket.io, relayed"
    family = "floor"

    @classmethod
    def build(cls) -> None:
        SocketIo.build()

    def gather(self) -> None:
        self.begin(_Relay, server=self.begin(SocketIo))
