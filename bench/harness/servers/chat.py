"""Clusters that serve a chat to users with HS256 tokens."""

from .cluster import SocketIoStreams
from .defaults import ThreeNodes
from .emulated import EmulatedCluster, inherited_settings
from .tokens import SECRET

CHANNELS = '[channels.chat]\nrooms = ["chat:{id}"]\nclass = "recoverable"\n'
# Restores the only limit that a `Deployment` turns off.
DEFAULT_LIMITS = {"TIDINGS_LIMITS__CONNECTIONS_PER_MINUTE_PER_IP": "auto"}


class ChatCluster(ThreeNodes):
    """Three nodes with default limits."""

    name = "tidings, 3 nodes"
    channels = CHANNELS
    settings = DEFAULT_LIMITS

    def _prepare_node(self, name: str) -> dict[str, str]:
        return inherited_settings() | super()._prepare_node(name)


class DistantChatCluster(EmulatedCluster):
    """Three nodes with default limits, far apart."""

    name = "tidings, 3 nodes, 80 ms"
    channels = CHANNELS
    settings = DEFAULT_LIMITS
    rtt_ms = 80


class SocketIoChat(SocketIoStreams):
    """Three servers with the Redis Streams adapter and connection state recovery."""

    how = SocketIoStreams.how | {"JWT_SECRET": SECRET}
