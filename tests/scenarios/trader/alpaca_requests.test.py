"""Compares the trader's requests to Alpaca with those of alpaca-py."""

import os
import threading
import time
from contextlib import suppress
from datetime import UTC, datetime

from alpaca.common.exceptions import APIError
from alpaca.trading import requests as models
from alpaca.trading.client import TradingClient
from alpaca.trading.stream import TradingStream
from comparison import assert_same_requests
from processes import FOLDER, Exchange, Trader, wait_until

REASONS = {
    r'(POST|PATCH) .*: body \S+: "([\d.]+)", theirs \2': "Amounts are strings in Alpaca's OpenAPI.",
    r'.*: query after: "(.*)Z", theirs "\1\+00:00"': "The same time by RFC 3339.",
    r'.*: query nested: "true", theirs "True"': "Python's spelling of an OpenAPI boolean.",
    r"GET /stream: header sec-websocket-extensions: none, .*": "Compression is optional.",
    r'GET /v2/(?!account:).*: header (apca-api-\S+: none|authorization: "Bearer TOKEN"), .*': (
        "An OAuth token replaces the key. The library's form of that is compared on /v2/account."
    ),
    r'MESSAGE /stream: body data\.(key_id: none|secret_key: none|oauth_token: ".+"), .*': (
        "The library's stream takes no OAuth token. The message follows Alpaca's OAuth guide."
    ),
    r"POST /oauth/token: no counterpart": "The library does not obtain OAuth tokens.",
}


def run_library(exchange):
    """Makes the counterpart of each of the trader's requests."""
    client = TradingClient("ann", "secret", url_override=exchange.url)

    def place(name, side, model, **fields):
        fields = {"qty": 2, "time_in_force": "day"} | fields
        return client.submit_order(model(client_order_id=name, symbol="AAPL", side=side, **fields)).id

    limit, nested = models.LimitOrderRequest, models.GetOrderByIdRequest(nested=True)
    bought = place("market", "buy", models.MarketOrderRequest, qty=20)
    wait_until(lambda: client.get_order_by_id(bought, nested).status == "filled")
    client.cancel_order_by_id(place("limit", "buy", limit, limit_price=90.5, time_in_force="gtc"))
    for duration in ["ioc", "fok"]:
        place(duration, "buy", limit, limit_price=91, time_in_force=duration)
    stop = place("stop", "sell", models.StopOrderRequest, stop_price=80)
    for price in [81, 61]:
        stop = client.replace_order_by_id(stop, models.ReplaceOrderRequest(stop_price=price)).id
    place("stop-limit", "sell", models.StopLimitOrderRequest, stop_price=79, limit_price=78)
    place("amount", "sell", models.TrailingStopOrderRequest, trail_price=5)
    place("percent", "sell", models.TrailingStopOrderRequest, trail_percent=6)
    exits = {"take_profit": {"limit_price": 130}, "stop_loss": {"stop_price": 70}}
    place("bracket", "buy", limit, limit_price=92, order_class="bracket", **exits)
    exits = {"take_profit": {"limit_price": 140}, "stop_loss": {"stop_price": 60}}
    place("pair", "sell", limit, limit_price=140, order_class="oco", **exits)

    client.get_order_by_client_id("market")
    client.get_account()
    with suppress(APIError):
        TradingClient(oauth_token="unknown", url_override=exchange.url).get_account()
    client.get_all_positions()
    client.get_clock()
    now = datetime.now(UTC).replace(microsecond=1)
    client.get_orders(models.GetOrdersRequest(status="open", limit=500))
    client.get_orders(models.GetOrdersRequest(status="closed", limit=500, after=now))
    client.get_orders(models.GetOrdersRequest(status="all", limit=500, nested=True, symbols=["AAPL"]))
    second = now.replace(microsecond=0)
    client.get_orders(models.GetOrdersRequest(status="all", limit=500, nested=True, after=second))
    # The library has no method for a trading account's activities.
    since = {"after": now.isoformat(timespec="seconds"), "direction": "asc"}
    for types, query in [("FILL", since), ("FEE,CFEE", since), ("CSD,CSW,JNLC,ACATC", {"direction": "desc"})]:
        client.get("/account/activities", {"activity_types": types, "page_size": 100, **query})
    client.get("/account/activities/FILL", {"direction": "desc", "page_size": 100})
    # The library's market data client needs pytz, which it does not install. That client uses the
    # routes for several symbols; these are their documented forms for one.
    client.get("/stocks/AAPL/trades/latest")
    client.get("/stocks/AAPL/quotes/latest")


def run_library_stream(exchange):
    """Subscribes to order updates."""

    async def ignore(_):
        pass

    stream = TradingStream("ann", "secret", url_override=exchange.url.replace("http", "ws") + "/stream")
    stream.subscribe_trade_updates(ignore)
    threading.Thread(target=stream.run, daemon=True).start()
    wait_until(lambda: any(b"listen" in it.body for it in exchange.recorder.requests))


ours, theirs, trader = Exchange(), Exchange(), Trader()
# Without a last trade, the trader asks for a quote.
ours.recorder.intercept = lambda request: "/trades/latest" in request.target and (200, {})
# For fills before the time of this file, the trader asks for client ids.
marker = FOLDER / "data/restored"
marker.touch()
os.utime(marker, (time.time() + 3600,) * 2)
trader.add_account("ann", ours, "alpaca", key="ann", secret="secret")
ours.call("POST", "/exchange/faults", {"fault": "fail_after", "method": "POST"})
ours.call("POST", "/exchange/faults", {"fault": "part_fill", "ms": 3000})
trader.trade_every_way()
trader.add_account("oauth", ours, "alpaca", user="ann", key="application", secret="secret", oauth=True)
wait_until(lambda: any(b"oauth_token" in it.body for it in ours.recorder.requests))
run_library(theirs)
run_library_stream(theirs)
assert_same_requests(ours, theirs, REASONS)
