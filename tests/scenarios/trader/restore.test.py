"""After a restore, trades keep the ids under which they were announced, and Discord repeats none."""

import json
import shutil

import requests
from subscriber_service import TIMEOUT_SECONDS, Service, run_tests, until

MARKET = {"symbol": "AAPL", "side": "buy", "type": "market", "quantity": 1}


def announced(service: Service) -> list[dict]:
    return [json.loads(body) for body in service.bodies("trades/executed")]


def identities(trades: list[dict]) -> set[tuple]:
    return {(it["tradeId"], it["orderId"], it.get("elsewhere", False)) for it in trades}


def place(service: Service, state: str = "filled", **fields: object) -> None:
    order = service.api("POST", "accounts/ann/orders", 201, **MARKET | fields)
    until(lambda: service.api("GET", f"orders/{order['id']}")["state"] == state)


def place_externally(service: Service, **fields: str) -> None:
    order = {"symbol": "MSFT", "side": "buy", "type": "market", "qty": "1", "time_in_force": "day"}
    headers = {"APCA-API-KEY-ID": "ann", "APCA-API-SECRET-KEY": "s"}
    url = f"{service.exchange}/v2/orders"
    requests.post(url, json=order | fields, headers=headers, timeout=TIMEOUT_SECONDS)
    until(lambda: not requests.get(url, headers=headers, timeout=TIMEOUT_SECONDS).json())


def back_up(service: Service) -> None:
    until((service.dir / "data/elsewhere-ann").exists)
    service.stop()
    shutil.copytree(service.dir / "data", service.dir / "backup")
    service.restart()


def restore(service: Service, count: int, is_snapshot: bool = False) -> set[tuple]:
    """Waits for `count` trades before and after the restore, and returns the former."""
    until(lambda: len(identities(announced(service))) == count)
    service.stop()
    before, data = identities(announced(service)), service.dir / "data"
    shutil.rmtree(data)
    copy = shutil.copy if is_snapshot else shutil.copy2
    shutil.copytree(service.dir / "backup", data, copy_function=copy)
    if is_snapshot:
        (data / "restored").touch()
    service.received.clear()
    service.settings = f"discord_url = '{service.mock}/webhook/operator'"
    service.restart()
    until(lambda: len(announced(service)) == count)
    return before


def assert_listed(service: Service, expected: set[tuple]) -> None:
    listed = service.api("GET", "accounts/ann/trades")["trades"]
    assert identities(listed) == identities(announced(service)) == expected, (listed, expected)
    assert len(listed) == len(expected)


def alpaca_trades_keep_their_ids(service: Service) -> None:
    service.add("ann")
    for name in ("resting", "replaced"):
        place(service, "working", id=name, type="limit", limitPrice=95)
    back_up(service)
    place(service, id="first")
    place(service)
    service.api("PATCH", "orders/replaced", 202, limitPrice=101)
    until(lambda: service.api("GET", "orders/replaced")["state"] == "filled")
    place(service, id="bracket", takeProfit={"limitPrice": 130}, stopLoss={"stopPrice": 90})
    service.control("prices/AAPL", price=80)
    place_externally(service)
    before = restore(service, 7)
    place(service, id="first")
    assert_listed(service, before)

    place(service, id="later")
    until(lambda: "(later)" in "".join(service.bodies("/webhook/")))
    posted = "".join(service.bodies("/webhook/"))
    assert (posted.count("AAPL at"), posted.count("externally")) == (1, 0), posted
    assert posted.count("restored from a backup") == 1, posted


def other_programs_trade_names_its_former_id(service: Service) -> None:
    service.add("ann")
    back_up(service)
    place_externally(service, client_order_id="another-program")
    [(trade_id, _, _)] = restore(service, 1)
    assert [it["externalTradeId"] for it in announced(service)] == [trade_id]


def ibkr_trades_keep_their_ids(service: Service) -> None:
    service.api("POST", "accounts", 201, name="ann", broker="ibkr", url=f"{service.exchange}/v1/api")
    back_up(service)
    place(service, id="first")
    before = restore(service, 1, is_snapshot=True)
    place(service, id="first")
    assert_listed(service, before)


def schwab_trades_are_marked(service: Service) -> None:
    service.add("ann", broker="schwab")
    redirect = service.authorize("ann", "ann")
    service.api("POST", "login", state=redirect["state"], code=redirect["code"])
    back_up(service)
    place(service, id="first")
    restore(service, 1)
    assert [(it["elsewhere"], it["restored"]) for it in announced(service)] == [(True, True)]


def restart_is_no_restore(service: Service) -> None:
    service.add("ann")
    back_up(service)
    service.stop()
    place_externally(service, client_order_id="another-program")
    service.restart()
    [trade] = until(lambda: announced(service))
    assert trade["tradeId"].startswith("elsewhere:")
    assert "restored" not in trade


run_tests(
    alpaca_trades_keep_their_ids,
    other_programs_trade_names_its_former_id,
    ibkr_trades_keep_their_ids,
    schwab_trades_are_marked,
    restart_is_no_restore,
)
