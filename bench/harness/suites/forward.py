"""A node restarts, and asks a slow application for the login of every returning client.

gunicorn has four synchronous workers, and every route takes 50 ms. The node has default settings
and `[auth.forward]`. Each `socket.io-client` has default options, its own cookie and its own
loopback address. The node gets SIGTERM, and starts again as soon as it has exited. Meanwhile, a
visitor requests one page a second from the application, with a timeout of 5 s.
"""

import subprocess
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import IO, Any

from ..figures import at
from ..load import Invalid
from ..model import Bar, Figure, Scenario, entries
from ..pace import Pace
from ..servers.forward import WORKERS, ForwardTidings, Gunicorn
from ..servers.peers import SocketIo
from ..session import Session

CLIENTS = 1000
CONNECT_TIMEOUT_S = 120
PAGES_PER_S = 1
MAX_RATIO = 1.5


def suite(session: Session) -> None:
    """Measures the time until all clients are back, and the application's latency meanwhile."""
    ratio = Figure("all back / application alone", at("ratio"), drawn=True)
    failures = Figure("pages failed", at("pages", "refused"), 0)
    figures = (
        ratio,
        Figure("seconds until all are back", at("back_s"), 1),
        Figure("seconds, application alone", at("alone_s"), 1),
        Figure("seconds to stop", at("stop_s"), 1),
        Figure("page worst ms", at("pages", "worst", scale=1e-3), 0, drawn=True),
        failures,
    )
    bars = (
        Bar("time until all are back, to that of the application alone", ratio, MAX_RATIO),
        Bar("failed requests for the application's pages", failures, 0),
    )
    title = f"a restart with {CLIENTS:,} clients whose logins gunicorn checks"
    session.measure(Scenario(title, _run, entries(ForwardTidings), figures, bars))


def _run(node: ForwardTidings, _options: Mapping[str, Any]) -> dict[str, Any]:
    with Gunicorn(node.setup, node.supplies) as application:
        alone_s = _time_alone(application)
        node.config = f'[auth.forward]\nurl = "http://{application.target}/api/me"\n'
        node.begin()
        with _clients(node) as counts:
            _wait_for_all(counts, "connected")
            with Pace(lambda: application.responds("/"), PAGES_PER_S) as pages:
                signalled = time.monotonic()
                node.end()
                stopped = time.monotonic()
                node.begin()
                _wait_for_all(counts, "came back")
                back_s = time.monotonic() - stopped
    return {
        "ratio": back_s / alone_s,
        "back_s": back_s,
        "alone_s": alone_s,
        "stop_s": stopped - signalled,
        "pages": pages.report(),
    }


def _time_alone(application: Gunicorn) -> float:
    """Returns the seconds for one request per client, with no worker ever idle."""
    started = time.monotonic()
    with ThreadPoolExecutor(2 * WORKERS) as pool:
        if not all(pool.map(application.responds, ["/api/me"] * CLIENTS)):
            raise Invalid("the application failed without a node")
    return time.monotonic() - started


@contextmanager
def _clients(node: ForwardTidings) -> Iterator[IO[str]]:
    """Runs the clients, and yields their output."""
    arguments = [f"http://{node.target}", str(CLIENTS), str(CONNECT_TIMEOUT_S)]
    command = ["node", str(SocketIo.home / "reconnect.mjs"), *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None, "it is piped"
        try:
            yield process.stdout
        finally:
            process.kill()


def _wait_for_all(counts: IO[str], action: str) -> None:
    count = int(counts.readline() or 0)
    if count < CLIENTS:
        raise Invalid(f"only {count} of {CLIENTS} clients {action}")
