"""The baseline for replicated events: three bare loops that keep two copies in files."""

from pathlib import Path

from ..paths import TARGET
from .cluster import Several
from .peers import Floor

NODE_COUNT = 3


class _FloorNode(Floor):
    """One of the loops. It connects to those that started before it."""

    peers: list[str]

    def start(self, folder: Path) -> None:
        self._event_log = folder / "events"
        super().start(folder)
        self.stream_url = self.emit_url

    def command(self) -> list[Path | str]:
        return [TARGET / "tidings-floor-replicated", self._event_log, *self.peers]


class ReplicatedFloor(Several):
    """The three loops. Callers use the first, and clients the last."""

    name = "floor, 3 nodes, 2 copies"
    family = Floor.family

    @classmethod
    def build(cls) -> None:
        Floor.build()

    def gather(self) -> None:
        for _ in range(NODE_COUNT):
            self.begin(_FloorNode, peers=[member.target for member in self.members])
