"""Runs the simulated exchange and the trader from TRADER_BINARY until the script exits."""

import atexit
import os
import re
import shutil
import subprocess
import tempfile
import time
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import requests
from recorder import Recorder

API_KEY = "k" * 32
REDIRECT = "https://127.0.0.1:8182"
FOLDER = Path(tempfile.mkdtemp())
atexit.register(shutil.rmtree, FOLDER)


def wait_until(condition, describe=lambda: "timed out"):
    """Returns the first true result of `condition`."""
    deadline = time.monotonic() + 50
    while not (result := condition()):
        assert time.monotonic() < deadline, describe()
        time.sleep(0.1)
    return result


def start(*arguments):
    """Starts a command of the trader's binary, and returns the port that it announces."""
    with tempfile.NamedTemporaryFile(dir=FOLDER, delete=False) as log:
        process = subprocess.Popen([os.environ["TRADER_BINARY"], *arguments], stdout=log, stderr=log)
    atexit.register(process.wait)
    atexit.register(process.kill)
    output = Path(log.name).read_text
    return int(wait_until(lambda: re.search(r"127\.0\.0\.1:(\d+)\D", output()), output)[1])


def consent(url):
    """Logs in on the exchange's page, and returns the URL to which it redirects."""
    form = {"user": "ann", "password": "secret", "answer": "allow"}
    return requests.post(url, data=form, timeout=30, allow_redirects=False).headers["Location"]


class Exchange:
    """A simulated exchange behind a recorder, with AAPL at 100."""

    def __init__(self):
        port = start("exchange", "--listen", "127.0.0.1:0", "--rate", "0")
        self.direct_url = f"http://127.0.0.1:{port}"
        self.recorder = Recorder(port)
        self.url = self.recorder.url
        self.call("PUT", "/exchange/prices/AAPL", {"price": 100})

    def call(self, method, path, body=None, login=("ann", "secret")):
        """Makes a request that is not recorded."""
        headers = {"APCA-API-KEY-ID": login[0], "APCA-API-SECRET-KEY": login[1]}
        response = requests.request(method, self.direct_url + path, json=body, headers=headers, timeout=30)
        assert response.ok, response.text
        return response.content and response.json()


class Trader:
    """A trader whose events are accepted and dropped."""

    def __init__(self):
        gateway = Recorder(None, lambda _: (200, {}))
        settings = FOLDER / "trader.toml"
        settings.write_text(
            f'listen = "127.0.0.1:0"\ndata_dir = "{FOLDER}/data"\napi_key = "{API_KEY}"\n'
            f'token_key = "{API_KEY}"\ngateway.url = "{gateway.url}"\ngateway.api_key = "none"\n'
        )
        self.url = f"http://127.0.0.1:{start('serve', '--config', settings)}/api/v1/"

    def call(self, method, path, body=None):
        """Makes a request to the trader's API."""
        headers = {"Authorization": f"Bearer {API_KEY}"}
        response = requests.request(method, self.url + path, json=body, headers=headers, timeout=30)
        assert response.ok, (path, body, response.text)
        return response.json()

    def add_account(self, name, exchange, broker, **settings):
        """Adds an account, logs in if necessary, and waits until it can trade."""
        url = exchange.url + ("/v1/api" if broker == "ibkr" else "")
        # These limits make the trader ask for prices and deposits.
        limits = {"dayLoss": 50000, "orderValue": 50000}
        account = {"name": name, "broker": broker, "url": url, "requestsPerMinute": 6000, "limits": limits}
        self.call("POST", "accounts", account | settings)
        if broker == "schwab" or settings.get("oauth"):
            page = self.call("POST", f"accounts/{name}/login", {})["url"]
            result = dict(parse_qsl(urlsplit(consent(page.replace(url, exchange.direct_url))).query))
            self.call("POST", "login", {"state": result["state"], "code": result["code"]})
        wait_until(
            lambda: all(it["state"] == "ok" for it in self.call("GET", "accounts")),
            lambda: self.call("GET", "accounts"),
        )

    def wait_for(self, path, **fields):
        """Waits until a resource has these fields."""
        wait_until(lambda: fields.items() <= self.call("GET", path).items(), lambda: self.call("GET", path))

    def place(self, name, side, kind, state="working", **fields):
        """Places an order for AAPL in the account `ann`, and waits for its state."""
        order = {"id": name, "symbol": "AAPL", "side": side, "type": kind, "quantity": 2}
        self.call("POST", "accounts/ann/orders", order | fields)
        self.wait_for(f"orders/{name}", state=state)

    def trade_every_way(self, has_fill_or_kill=True):
        """Places each type of order, then replaces and cancels some."""
        self.place("market", "buy", "market", "filled", quantity=20)
        self.place("limit", "buy", "limit", limitPrice=90.5, timeInForce="gtc")
        for duration in ["ioc", "fok"] if has_fill_or_kill else ["ioc"]:
            self.place(duration, "buy", "limit", "canceled", limitPrice=91, timeInForce=duration)
        self.place("stop", "sell", "stop", stopPrice=80)
        self.place("stop-limit", "sell", "stop_limit", stopPrice=79, limitPrice=78)
        self.place("amount", "sell", "trailing_stop", trailAmount=5)
        self.place("percent", "sell", "trailing_stop", trailPercent=6)
        exits = {"takeProfit": {"limitPrice": 130}, "stopLoss": {"stopPrice": 70}}
        self.place("bracket", "buy", "limit", limitPrice=92, **exits)
        self.place("pair", "sell", "limit", limitPrice=140, orStop={"stopPrice": 60})
        for name, price in [("stop", 81), ("pair.loss", 61)]:
            self.wait_for(f"orders/{name}", state="working")
            self.call("PATCH", f"orders/{name}", {"stopPrice": price})
            self.wait_for(f"orders/{name}", stopPrice=price, replaceWanted=False)
        self.call("DELETE", "orders/limit")
        self.wait_for("orders/limit", state="canceled")
