"""An application under gunicorn, and a node that asks it for logins."""

import http.client
import sys
from contextlib import closing
from pathlib import Path

from .. import install
from ..paths import PEER_BUILD
from .base import Server, free_port
from .peers import PEERS, SocketIo
from .stored import StoredTidings
from .tidings import KEY

WORKERS = 4
REQUEST_TIMEOUT_S = 5


class Gunicorn(Server):
    """Synchronous workers, which finish a request even if its sender has given up."""

    name = "gunicorn"
    home = PEERS / "gunicorn"
    packages = PEER_BUILD / "gunicorn"

    @classmethod
    def build(cls) -> None:
        install.pip(cls.home / "requirements.txt", cls.packages)

    def start(self, folder: Path) -> None:
        self.target = f"127.0.0.1:{free_port()}"
        options = ["--workers", WORKERS, "--bind", self.target, "--no-control-socket"]
        command = [sys.executable, "-B", "-m", "gunicorn", *options, "application"]
        self._spawn(command, folder, {"PYTHONPATH": str(self.packages)}, cwd=self.home)
        self._wait(lambda: self.responds("/") or None)

    def responds(self, path: str) -> bool:
        """Requests a path, and returns whether it responded with 200 in time."""
        with closing(http.client.HTTPConnection(self.target, timeout=REQUEST_TIMEOUT_S)) as client:
            try:
                client.request("GET", path)
                response = client.getresponse()
                response.read()
            except (OSError, http.client.HTTPException):
                return False
            return response.status == 200


class ForwardTidings(StoredTidings):
    """A node with default settings and limits, which keeps its public port across a restart."""

    config = ""

    @classmethod
    def build(cls) -> None:
        super().build()
        SocketIo.build()
        Gunicorn.build()

    def start(self, folder: Path) -> None:
        super().start(folder)
        self.target = f"127.0.0.1:{free_port()}"

    def _environment(self) -> dict[str, str]:
        return {
            "TIDINGS_API_KEY": KEY,
            "TIDINGS_LISTEN__PUBLIC": self.target,
            "TIDINGS_LISTEN__PRIVATE": "127.0.0.1:0",
        }
