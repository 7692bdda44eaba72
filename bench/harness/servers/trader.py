"""The executor, with a node that it tells and the exchange at which it trades."""

import http.client
import json
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Self

from .. import install
from ..paths import TARGET
from .base import Server, commit
from .tidings import KEY, Tidings

API_KEY = "a key of thirty-two characters at least"
# More money than any order takes, and no limit of requests.
EXCHANGE = ("--listen", "127.0.0.1:0", "--rate", "0", "--cash", "1000000000000")
PATIENCE_S = 60


class _Node(Tidings):
    """With the channels that it has by itself."""

    config = watchlist = ""


class _Exchange(Server):
    """Takes orders and fills them, with play money."""

    name = family = "exchange"

    def start(self, folder: Path) -> None:
        command = [TARGET / "tidings-trader", "exchange", *EXCHANGE]
        self._spawn(command, folder, {}, stdout=subprocess.PIPE, text=True)
        self.target = self._first_line().rpartition("/")[2]


class Executor(Server):
    """Does not run until it is told for how many accounts."""

    name = "tidings-trader"
    family = "tidings"
    patience_s = PATIENCE_S

    @classmethod
    def build(cls) -> None:
        install.cargo("tidings")
        install.cargo("tidings-trader")

    def start(self, folder: Path) -> None:
        self.folder = folder
        self.data = folder / "data"
        self.version = commit()

    def __enter__(self) -> Self:
        self._stack = ExitStack()
        self.node = self._stack.enter_context(_Node(self.setup, self.supplies))
        self.exchange = self._stack.enter_context(_Exchange(self.setup, self.supplies))
        return super().__enter__()

    def __exit__(self, *exception: object) -> None:
        super().__exit__(*exception)
        self._stack.close()

    def begin(self, accounts: int) -> float:
        """Starts it; returns how many milliseconds it took until it answered."""
        settings = self.folder / "trader.toml"
        settings.write_text(self._settings(accounts))
        begun = time.monotonic()
        command = [TARGET / "tidings-trader", "serve", "--config", settings]
        self._spawn(command, self.folder, {}, stdout=subprocess.PIPE, text=True)
        self.target = self._first_line().rpartition("/")[2]
        took = (time.monotonic() - begun) * 1000
        return took

    def end(self) -> None:
        """Ends it; the others run on."""
        self.running.terminate()
        self.running.wait(PATIENCE_S)

    def states(self) -> list[str]:
        """How far each account is."""
        api = http.client.HTTPConnection(self.target, timeout=PATIENCE_S)
        api.request("GET", "/api/v1/accounts", headers={"Authorization": f"Bearer {API_KEY}"})
        return [account["state"] for account in json.loads(api.getresponse().read())]

    def _settings(self, accounts: int) -> str:
        head = f"""
listen = "127.0.0.1:0"
data_dir = "{self.data}"
api_key = "{API_KEY}"
token_key = "{API_KEY}"
gateway = {{ url = "http://{self.node.private}", api_key = "{KEY}" }}
"""
        account = """
[accounts.user-{number}]
broker = "alpaca"
url = "http://{exchange}"
key = "user-{number}"
secret = "secret"
requests_per_minute = 1000000000
"""
        target = self.exchange.target
        numbers = range(accounts)
        return head + "".join(account.format(number=it, exchange=target) for it in numbers)
