"""Starts PostgreSQL, a node, the relay and Django. With the argument `test`, runs the test instead."""

import os
import secrets
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack

from services import HERE, run_node, run_postgres, run_process, wait_until

MANAGE = [sys.executable, str(HERE / "manage.py")]
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def stop(number: int, _frame: object) -> None:
    for other in STOP_SIGNALS:  # A second signal would interrupt the clean-up.
        signal.signal(other, signal.SIG_IGN)
    sys.exit(128 + number)


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def serve(stack: ExitStack) -> str:
    """Runs until a process ends, and returns a message that says which."""
    port = int(os.environ.get("PORT", "8000"))
    if is_listening(port):
        return f"port {port} is taken; set the environment variable PORT"
    origin = f"http://127.0.0.1:{port}"
    # Cookies ignore ports, so on one machine the page can reach the node without a proxy.
    origins = f"{origin},http://localhost:{port}"
    node = stack.enter_context(run_node(TIDINGS_AUTH__FORWARD__URL=f"{origin}/api/me", TIDINGS_HTTP__ORIGINS=origins))
    node_port = node.public_url.rpartition(":")[2]
    os.environ.update(TIDINGS_URL=node.api_url, TIDINGS_API_KEY=node.api_key, BOARD_NODE_PORT=node_port)
    for command in ("migrate", "seed"):
        subprocess.run([*MANAGE, command, "--verbosity=0"], check=True)
    relay = stack.enter_context(run_process([*MANAGE, "relay"]))
    runserver = [*MANAGE, "runserver", "--noreload", "--insecure", str(port)]  # --insecure serves the static files
    web = stack.enter_context(run_process(runserver, stdout=subprocess.DEVNULL))
    wait_until(web, lambda: is_listening(port))
    print(f"Open {origin}/ and log in as ann or bob, with the password tidings", flush=True)
    while relay.poll() is None and web.poll() is None:
        time.sleep(0.5)
    return "Django has ended" if relay.poll() is None else "the relay has ended"


def main() -> int | str:
    if sys.argv[1:] not in ([], ["test"]):
        return "usage: run board [test]"
    for number in STOP_SIGNALS:
        signal.signal(number, stop)
    with ExitStack() as stack:
        os.environ.update(stack.enter_context(run_postgres()), BOARD_SECRET_KEY=secrets.token_hex())
        return subprocess.call([*MANAGE, "test", "board"]) if sys.argv[1:] else serve(stack)


if __name__ == "__main__":
    sys.exit(main())
