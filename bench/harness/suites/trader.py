"""The executor: how soon an order is at the broker, how many orders a second, and what old ones cost."""

import http.client
import json
import time
import zlib
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from pathlib import Path
from statistics import quantiles

from ..figures import at
from ..load import Invalid
from ..model import Entry, Figure, Report, Scenario
from ..servers import Executor
from ..servers.trader import API_KEY, PATIENCE_S
from ..session import Session

# Programs that place orders at the same time.
CALLERS = 8
# Orders a second where the time of each counts.
PACE = 50
# Orders of one measurement where only their number counts.
MANY = 4_000
ACCOUNTS = (1, 1_000)
OLD = (0, 10_000, 100_000)
# Trades in the export.
EXPORTED = 20_000
# What is allocated in the first moments is part of the start.
SETTLE_S = 2
# All accounts are looked at when the program starts.
CALM_S = 6


def suite(session: Session) -> None:
    """By accounts, by orders in the journal, with accounts that come and go, and an export."""
    session.measure(orders(session.seconds))
    session.measure(start())
    session.measure(turnover())
    session.measure(export())


def orders(seconds: float) -> Scenario:
    """Market orders, evenly over the accounts."""

    def run(server: Executor, options: Mapping[str, int]) -> Report:
        accounts = options["accounts"]
        server.begin(accounts)
        deadline = time.monotonic() + PATIENCE_S
        while set(server.states()) != {"ok"}:
            if time.monotonic() > deadline:
                raise Invalid(f"after {PATIENCE_S} s the accounts are {set(server.states())}")
            time.sleep(0.1)
        time.sleep(CALM_S)
        paced = _place(server, accounts, "paced", round(PACE * seconds), PACE)
        flood = _place(server, accounts, "flood", MANY, None)
        waits = quantiles(paced["waits"], n=100, method="inclusive")
        return {
            "p50": waits[49] * 1000,
            "p99": waits[98] * 1000,
            "rate": MANY / (flood["last"] - flood["first"]),
        }

    figures = (
        Figure("p50 ms until it is sent", at("p50"), 1, drawn=True),
        Figure("p99 ms", at("p99"), 1, drawn=True),
        Figure("orders/s as fast as it goes", at("rate"), 0, drawn=True),
    )
    names = {1: "one account", 1_000: "1,000 accounts"}
    entries = (Entry(Executor, names[it], {"accounts": it}) for it in ACCOUNTS)
    return Scenario(f"orders, {PACE} a second", run, tuple(entries), figures)


def start() -> Scenario:
    """Time and memory of a start, by orders that the journal holds."""

    def run(server: Executor, options: Mapping[str, int]) -> Report:
        server.data.mkdir()
        size = _write_journal(server.data / "orders", options["orders"])
        took = server.begin(1)
        time.sleep(SETTLE_S)
        return {"ms": took, "kib": server.memory_kib()["resident"], "bytes": size}

    figures = (
        Figure("start ms", at("ms"), 0, drawn=True),
        Figure("MiB of memory", at("kib", scale=1 / 1024), 1, drawn=True),
        Figure("MiB on disk", at("bytes", scale=1 / 2**20), 1),
    )
    entries = (Entry(Executor, f"{it:,} orders", {"orders": it}) for it in OLD)
    return Scenario("start by orders in the journal", run, tuple(entries), figures)


def turnover() -> Scenario:
    """Accounts are added through the API, each places an order, and all are removed."""

    def run(server: Executor, options: Mapping[str, int]) -> Report:
        accounts = options["accounts"]
        server.begin(0)
        api = http.client.HTTPConnection(server.target, timeout=PATIENCE_S)
        account = {"broker": "alpaca", "url": f"http://{server.exchange.target}", "secret": "secret"}
        names = [f"user-{number}" for number in range(accounts)]
        begun = time.monotonic()
        for name in names:
            _request(api, "POST", "accounts", {**account, "name": name, "key": name})
        added = time.monotonic() - begun
        _place(server, accounts, "one", accounts, None)
        deadline = time.monotonic() + PATIENCE_S
        for number in range(accounts):
            while json.loads(_request(api, "GET", f"orders/one-{number}"))["state"] != "filled":
                if time.monotonic() > deadline:
                    raise Invalid(f"order {number} is not filled after {PATIENCE_S} s")
                time.sleep(0.1)
        begun = time.monotonic()
        for name in names:
            _request(api, "DELETE", f"accounts/{name}")
        removed = time.monotonic() - begun
        if server.states():
            raise Invalid("accounts are left")
        return {"added": added, "removed": removed, "kib": server.memory_kib()["peak"]}

    figures = (
        Figure("s to add them", at("added"), 1),
        Figure("s to remove them", at("removed"), 1),
        Figure("peak MiB of memory", at("kib", scale=1 / 1024), 0, drawn=True),
    )
    entries = (Entry(Executor, "1,000 accounts", {"accounts": 1_000}),)
    return Scenario("accounts come, trade and go", run, entries, figures)


def export() -> Scenario:
    """Time and memory of the list of trades."""

    def run(server: Executor, options: Mapping[str, int]) -> Report:
        server.data.mkdir()
        _write_journal(server.data / "orders", EXPORTED)
        server.begin(1)
        time.sleep(SETTLE_S)
        before = server.memory_kib()["resident"]
        api = http.client.HTTPConnection(server.target, timeout=PATIENCE_S)
        begun = time.monotonic()
        query = "?format=csv" if options["csv"] else ""
        body = _request(api, "GET", f"accounts/user-0/trades{query}")
        seconds = time.monotonic() - begun
        rows = body.count(b"\n") - 1 if options["csv"] else len(json.loads(body)["trades"])
        if rows != EXPORTED:
            raise Invalid(f"{rows} of {EXPORTED} trades are listed")
        return {"seconds": seconds, "before": before, "peak": server.memory_kib()["peak"]}

    figures = (
        Figure("s", at("seconds"), 1),
        Figure("MiB before", at("before", scale=1 / 1024), 0),
        Figure("peak MiB of memory", at("peak", scale=1 / 1024), 0, drawn=True),
    )
    entries = (Entry(Executor, "JSON", {"csv": 0}), Entry(Executor, "CSV", {"csv": 1}))
    return Scenario(f"export of {EXPORTED:,} trades", run, entries, figures)


def _request(api: http.client.HTTPConnection, method: str, path: str, body: object = None) -> bytes:
    """Returns the body of a successful response."""
    api.request(method, f"/api/v1/{path}", json.dumps(body), {"Authorization": f"Bearer {API_KEY}"})
    response = api.getresponse()
    content = response.read()
    if response.status >= 300:
        raise Invalid(f"{method} {path} got {response.status}: {content[:200]!r}")
    return content


def _place(server: Executor, accounts: int, name: str, count: int, pace: float | None) -> Report:
    """Places orders; tells when the exchange had each of them."""
    begun = time.time() + 0.1

    def call(caller: int) -> dict[str, float]:
        api = http.client.HTTPConnection(server.target, timeout=PATIENCE_S)
        asked: dict[str, float] = {}
        for number in range(caller, count, CALLERS):
            due = begun + number / pace if pace else time.time()
            time.sleep(max(0.0, due - time.time()))
            id = f"{name}-{number}"
            order = {"id": id, "symbol": "AAPL", "side": "buy", "type": "market",
                     "quantity": 1, "validFor": 600}  # fmt: skip
            path = f"/api/v1/accounts/user-{number % accounts}/orders"
            asked[id] = due
            api.request("POST", path, json.dumps(order), {"Authorization": f"Bearer {API_KEY}"})
            answer = api.getresponse()
            said = answer.read()
            if answer.status != 201:
                raise Invalid(f"an order was answered {answer.status}: {said[:200]!r}")
        return asked

    with ThreadPoolExecutor(CALLERS) as pool:
        asked = {id: due for some in pool.map(call, range(CALLERS)) for id, due in some.items()}
    taken = _taken(server, accounts, name, count)
    waits = [taken[id] - due for id, due in asked.items()]
    return {"waits": waits, "first": min(asked.values()), "last": max(taken.values())}


def _taken(server: Executor, accounts: int, name: str, count: int) -> dict[str, float]:
    """When the exchange took each order."""
    api = http.client.HTTPConnection(server.exchange.target, timeout=PATIENCE_S)
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        found: dict[str, float] = {}
        for account in range(accounts):
            login = {"APCA-API-KEY-ID": f"user-{account}", "APCA-API-SECRET-KEY": "secret"}
            until = ""
            while True:
                api.request("GET", f"/v2/orders?status=all&limit=500{until}", headers=login)
                orders = json.loads(api.getresponse().read())
                if not orders:
                    break
                for order in orders:
                    moment = datetime.fromisoformat(order["created_at"]).timestamp()
                    found[order["client_order_id"]] = moment
                until = f"&until={orders[-1]['created_at']}"
        found = {id: at for id, at in found.items() if id.startswith(name)}
        if len(found) == count:
            return found
        time.sleep(0.5)
    raise Invalid(f"{len(found)} of {count} orders are at the exchange after {PATIENCE_S} s")


def _write_journal(path: Path, orders: int) -> int:
    """Orders that were filled today, as `trading/src/journal.rs` writes them."""
    now = int(time.time() * 1000)
    wish = {"symbol": "AAPL", "side": "buy", "kind": "market", "holds": "day", "quantity": "1",
            "valid_until": now}  # fmt: skip
    with path.open("w") as file:
        file.write("tidings-trader orders 1\n")
        for number in range(orders):
            order = f"order-{number}"
            view = {"id": f"{number:036}", "standing": "open", "status": "new", "filled": "0",
                    "cost": "0"}  # fmt: skip
            done = {**view, "standing": "filled", "status": "filled", "filled": "1", "cost": "9.5"}
            events = ({"wanted": wish}, "sending", {"seen": view}, {"seen": done},
                      {"told": f"{order}:1"})  # fmt: skip
            for event in events:
                record = {"at": now, "account": "user-0", "order": order, "event": event}
                text = json.dumps([record], separators=(",", ":"))
                file.write(f"{zlib.crc32(text.encode()):08x} {text}\n")
    return path.stat().st_size
