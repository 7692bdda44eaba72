"""Nodes with the default channels and HS256 tokens, alone or in a cluster."""

import time
from collections.abc import Mapping

from .memory import Deployment

# Slots count as placed once no node's share has changed for this long.
STABLE_S = 2


class DefaultNode(Deployment):
    """One node."""

    name = "1 node"
    count = 1
    channels = ""


class LargeHistoryNode(DefaultNode):
    """One node whose only channel is `trades`, and which has no need to evict."""

    channels = '[channels.trades]\nrooms = ["trades:{user}"]\nclass = "recoverable"\n'
    settings: Mapping[str, str] = {"TIDINGS_RECOVERY__MEMORY": "512MiB"}


class ThreeNodes(DefaultNode):
    """A cluster that has finished moving its slots."""

    name = "3 nodes"
    count = 3

    def _is_settled(self) -> bool:
        if not super()._is_settled():
            return False
        shares = [node.copied_slots() for node in self.members]
        time.sleep(STABLE_S)
        return all(
            node.copied_slots() == share and node.is_in_step(self.count - 1)
            for node, share in zip(self.members, shares, strict=True)
        )


class LiveNode(DefaultNode):
    """One node whose only channel is a live `trades`."""

    name = "1 node, live channel"
    channels = '[channels.trades]\nrooms = ["trades:{user}"]\nclass = "live"\n'
