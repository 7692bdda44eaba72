"""Temporary servers for development and tests. Each lasts as long as its `with` block, and keeps no data."""

import json
import os
import pwd
import secrets
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

HERE = Path(__file__).resolve().parent
START_TIMEOUT_S = 60


@dataclass
class Node:
    public_url: str
    api_url: str
    api_key: str


@contextmanager
def run_node(**settings: str) -> Iterator[Node]:
    """Runs a node with tidings.toml on free ports. `settings` are further environment variables."""
    name = os.environ.get("TIDINGS_BINARY", "tidings")
    program = shutil.which(name)
    if not program:
        raise SystemExit(f"cannot find {name}; install it, or set TIDINGS_BINARY")
    with TemporaryDirectory(prefix="tidings-board-") as directory:
        key = secrets.token_hex()
        env = {
            "TIDINGS_CONFIG": str(HERE / "tidings.toml"),
            "TIDINGS_API_KEY": key,
            "TIDINGS_NODE__DATA_DIR": directory,
            "TIDINGS_LISTEN__PUBLIC": "127.0.0.1:0",
            "TIDINGS_LISTEN__PRIVATE": "127.0.0.1:0",
            "TIDINGS_LOG__LEVEL": "warn",
            **settings,
        }
        with run_process([program, "serve"], env=env) as process:
            listening = Path(directory, "listening.json")
            wait_until(process, lambda: listening.exists() and succeeds([program, "health"], env=env))
            addresses = json.loads(listening.read_text())
            yield Node(f"http://{addresses['public']}", f"http://{addresses['private']}", key)


@contextmanager
def run_postgres() -> Iterator[dict[str, str]]:
    """Runs PostgreSQL on a private Unix socket. Yields the environment variables for its clients."""
    programs = find_postgres()
    with TemporaryDirectory(prefix="tidings-board-") as directory:
        options: dict[str, Any] = {"cwd": directory}
        if os.geteuid() == 0:  # PostgreSQL refuses to run as root.
            nobody = pwd.getpwnam("nobody")
            os.chown(directory, nobody.pw_uid, nobody.pw_gid)
            options |= {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
        initdb = "--pgdata=data --username=board --auth=trust --encoding=UTF8 --no-locale --no-sync".split()
        subprocess.run([programs / "initdb", *initdb], check=True, stdout=subprocess.DEVNULL, **options)
        server = ["-D", "data", "-k", directory, "-h", "", "-p", "5432", "-c", "log_min_messages=panic"]
        client = {"PGHOST": directory, "PGPORT": "5432", "PGUSER": "board", "PGDATABASE": "postgres"}
        with run_process([str(programs / "postgres"), *server], **options) as process:
            wait_until(process, lambda: succeeds([str(programs / "pg_isready")], env=client))
            yield client


def find_postgres() -> Path:
    """Returns the directory of PostgreSQL's programs. Debian keeps them off the PATH."""
    debian = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"), reverse=True)
    initdb = shutil.which("initdb") or next(iter(debian), None)
    if not initdb:
        raise SystemExit("cannot find initdb; install the package postgresql from Debian or conda-forge")
    return Path(initdb).resolve().parent


@contextmanager
def run_process(command: list[str], **options: Any) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            # After SIGTERM, PostgreSQL would wait for its clients.
            process.send_signal(signal.SIGQUIT if Path(command[0]).name == "postgres" else signal.SIGKILL)


def succeeds(command: list[str], env: dict[str, str]) -> bool:
    return subprocess.run(command, env=env, capture_output=True).returncode == 0


def wait_until(process: subprocess.Popen[bytes], is_ready: Callable[[], bool]) -> None:
    deadline = time.monotonic() + START_TIMEOUT_S
    while not is_ready():
        if process.poll() is not None or time.monotonic() > deadline:
            raise SystemExit(f"failed to start {process.args!r}")
        time.sleep(0.05)
