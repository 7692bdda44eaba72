"""Single nodes under callgrind."""

from collections.abc import Mapping

from .. import callgrind, install
from .defaults import LargeHistoryNode


class ProfiledNode(LargeHistoryNode):
    """A node whose history has space for all events."""

    def has_evicted(self) -> bool:
        # `/metrics` would crash the node: rustix reads the vDSO, which valgrind unmaps.
        return "the history is full" in self.members[0].read_log()

    def _create_launcher(self) -> list[str]:
        install.debian("valgrind", "valgrind")
        return callgrind.launcher(self.folder)


class LiveProfiledNode(ProfiledNode):
    """A node whose users' own rooms are live."""

    channels = ProfiledNode.channels + '[channels.user]\nrooms = ["user:{user}"]\nclass = "live"\n'


class SmallProfiledNode(ProfiledNode):
    """A node whose history is soon full."""

    settings: Mapping[str, str] = {"TIDINGS_RECOVERY__MEMORY": "4MiB"}
