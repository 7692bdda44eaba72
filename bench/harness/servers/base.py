"""What all servers have in common: a fresh process for the length of a `with` block."""

import json
import os
import socket
import subprocess
import tempfile
import time
from functools import cache
from pathlib import Path

from .. import machine
from ..paths import ROOT
from ..supplies import Setup, Supplies

START_S = 20
STOP_S = 15
# Variables of the machine's that would change what is measured.
FOREIGN = ("PORT", "SESSION_SECRET", "SESSIONS_FILE", "DATABASE_URL", "MONGODB_URL")


class StartError(Exception):
    """A server did not come up."""


class Server:
    """What tidings-load must know of a running server."""

    name: str
    # What `--only` knows it by: variants of one server share it.
    family: str
    # What Socket.IO clients are told to use.
    path = "/socket.io/"
    emit_headers: tuple[str, ...] = ()
    # Whether it may leave out quotes that are not the newest.
    conflates = False
    # How long it may take until it serves.
    patience_s = START_S
    # Known once it serves.
    version = "?"
    target: str
    emit_url: str
    # Where a list of emits goes, and where they go line by line, if it takes them so.
    batch_url = stream_url = ""

    def __init__(self, setup: Setup, supplies: Supplies):
        self.setup = setup
        self.supplies = supplies
        self.process: subprocess.Popen | None = None

    @classmethod
    def build(cls) -> None:
        """Installs or compiles what the server needs."""
        raise NotImplementedError

    def start(self, folder: Path) -> None:
        """Starts the process, waits until it serves, and sets the attributes above."""
        raise NotImplementedError

    @property
    def running(self) -> subprocess.Popen:
        """Its process."""
        assert self.process is not None, "it was started"
        return self.process

    @property
    def pid(self) -> int:
        return self.running.pid

    @property
    def beside(self) -> list[int]:
        """Further processes whose work is the server's."""
        return []

    def logins(self) -> Path | None:
        """Returns a file with each client's `auth`, unless clients need none."""
        return self.supplies.sessions(self.setup.sessions) if self.setup.sessions else None

    def memory_kib(self) -> dict[str, int]:
        """What is resident now, and the most that ever was."""
        fields = {"resident": "VmRSS", "peak": "VmHWM"}
        return {name: machine.memory_kib(self.pid, field) for name, field in fields.items()}

    def is_running(self) -> bool:
        return self.running.poll() is None

    def describe_exit(self) -> str:
        """Returns the exit status and the end of the log."""
        return str(self._failure())

    def read_log(self) -> str:
        return self._log.read_text()

    def __enter__(self):
        self._folder = tempfile.TemporaryDirectory(prefix="tidings-bench-")
        try:
            self.start(Path(self._folder.name))
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        if self.process is not None:
            self.process.terminate()
            try:
                self.process.wait(STOP_S)
            except subprocess.TimeoutExpired:
                self.process.kill()
                self.process.wait()
            if self.process.stdout:
                self.process.stdout.close()
        self._folder.cleanup()

    def _spawn(self, command: list, folder: Path, environment: dict, **options) -> None:
        self._log = folder / "stderr"
        with self._log.open("w") as log:
            self.process = subprocess.Popen(
                [str(part) for part in command],
                stderr=log,
                env={**_own_environment(), **environment},
                **options,
            )

    def _wait(self, ready):
        """What `ready` returns as soon as it is not None."""
        deadline = time.monotonic() + self.patience_s
        while time.monotonic() < deadline:
            if (found := ready()) is not None:
                return found
            if self.running.poll() is not None:
                break
            time.sleep(0.005)
        raise self._failure()

    def _first_line(self) -> str:
        """What it prints once it serves."""
        output = self.running.stdout
        assert output is not None, "it is piped"
        line = output.readline()
        if not line:
            self.running.wait(STOP_S)
            raise self._failure()
        return line.strip()

    def _failure(self) -> StartError:
        ended = self.running.poll()
        how = "is silent" if ended is None else f"ended with {ended}"
        return StartError(f"{self.name} {how}: {self.read_log()[-2000:] or 'no message'}")


class Peer(Server):
    """A server that prints `{"port", "version"}` once it serves."""

    def command(self) -> list:
        """What starts it."""
        raise NotImplementedError

    def start(self, folder: Path) -> None:
        self._spawn(self.command(), folder, self._environment(), stdout=subprocess.PIPE, text=True)
        said = json.loads(self._first_line())
        self.version = self.say_version(said["version"])
        self.target = f"127.0.0.1:{said['port']}"
        self.emit_url = f"http://127.0.0.1:{said.get('emitPort', said['port'])}/emit"

    def say_version(self, version: str) -> str:
        """What the report says was measured."""
        return version

    def _environment(self) -> dict[str, str]:
        """How the peers are told what a scenario asks for."""
        if self.setup.tls:
            certificates = self.supplies.certificates()
            return {"TLS_CERT": str(certificates.chain), "TLS_KEY": str(certificates.key)}
        if not self.setup.sessions:
            return {}
        return {"SESSIONS_FILE": str(self.supplies.sessions(self.setup.sessions))}


def free_port() -> int:
    """For programs that must be told one."""
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        return free.getsockname()[1]


@cache
def commit() -> str:
    """The state of this tree when it was first asked for: later ones were not built."""
    said = subprocess.run(
        ["git", "describe", "--always", "--dirty"], cwd=ROOT, capture_output=True, text=True
    )
    return said.stdout.strip() or "unknown commit"


def _own_environment() -> dict[str, str]:
    return {
        name: value
        for name, value in os.environ.items()
        if not name.startswith("TIDINGS_") and name not in FOREIGN
    }
