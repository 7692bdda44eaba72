"""Compares the trader's requests to Interactive Brokers with those of ibind."""

import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from comparison import assert_same_requests
from ibind import CallbackSink, ExternalBrokerError, IbkrClient, IbkrWsClient, OrderRequest
from ibind.subscriptions import OrdersSubscription, PnlSubscription
from processes import Exchange, Trader, wait_until

OAUTH = "Part of OAuth 2.0 in IBKR's OpenAPI. The library has only OAuth 1.0a and runs through a gateway here."
REASONS = {
    r"POST /(oauth2/api/v1/token|gw/api/v1/sso-sessions): no counterpart": OAUTH,
    r'.*: header authorization: "Bearer TOKEN", theirs none': OAUTH,
    r'GET /v1/api/ws: query bearer_token: "HEX", theirs none': OAUTH,
    r'GET /v1/api/ws: header cookie: "api=ann", .*': "With OAuth, the library also sends the bare session id.",
    r'GET /v1/api/ws: header user-agent: "ClientPortalGW/1", theirs none': "With OAuth, the library sends it.",
    r"GET /v1/api/ws: header cookie: (.*:)(.*), theirs \1 \2": "White space in JSON.",
    r'MESSAGE /v1/api/ws: body: "spl\+\{\}", theirs "spl"': "The form in IBKR's documentation.",
    r"GET /v1/api/ws: header origin: none, .*": "Only browsers have to send it (RFC 6455, 4.1).",
    r".*: path: (\S+/trades), theirs \1/": "IBKR's OpenAPI has no trailing slash.",
}
ANSWERS = {"without market data": True, "a stop order": True}


def place_orders(client, conid):
    """Makes the counterparts of the trader's orders."""

    def ticket(name, side, kind, **fields):
        fields = {"quantity": 2, "tif": "DAY", "acct_id": client.account_id} | fields
        return OrderRequest(conid=conid, coid=name, side=side, order_type=kind, **fields)

    def place(*tickets):
        return client.place_order(list(tickets), ANSWERS).data

    bought = place(ticket("market", "BUY", "MKT", quantity=20))["order_id"]
    wait_until(lambda: client.order_status(bought).data["order_status"] == "Filled")
    client.cancel_order(place(ticket("limit", "BUY", "LMT", price=90.5, tif="GTC"))["order_id"])
    place(ticket("ioc", "BUY", "LMT", price=91, tif="IOC"))
    stop = place(ticket("stop", "SELL", "STP", price=80))["order_id"]
    for price in [81, 61]:
        client.modify_order(stop, ticket(None, "SELL", "STP", price=price), ANSWERS)
    place(ticket("stop-limit", "SELL", "STOP_LIMIT", price=78, aux_price=79))
    place(ticket("amount", "SELL", "TRAIL", trailing_type="amt", trailing_amt=5))
    place(ticket("percent", "SELL", "TRAIL", trailing_type="%", trailing_amt=6))
    place(
        ticket("bracket", "BUY", "LMT", price=92),
        ticket(None, "SELL", "LMT", price=130, parent_id="bracket"),
        ticket(None, "SELL", "STP", price=70, parent_id="bracket"),
    )
    place(
        ticket("pair", "SELL", "LMT", price=140, is_single_group=True),
        ticket("pair.loss", "SELL", "STP", price=60, is_single_group=True),
    )


def run_library(exchange):
    """Makes the counterpart of each of the trader's requests."""
    client = IbkrClient(url=f"{exchange.url}/v1/api/", cacert=False, use_oauth=False)
    client.initialize_brokerage_session(compete=False)
    client.account_id = account = client.receive_brokerage_accounts().data["accounts"][0]
    client.portfolio_accounts()
    conid = client.stock_conid_by_symbol("AAPL").data["AAPL"]
    place_orders(client, conid)
    client.live_orders(account_id=account)
    client.trades(days="7")
    client.positions2()
    client.invalidate_backend_portfolio_cache()
    client.positions()
    client.authentication_status()
    client.get_ledger()
    client.portfolio_summary()
    # The exchange does not have this route.
    with suppress(ExternalBrokerError):
        client.account_summary()
    client.live_marketdata_snapshot(str(conid), ["31"])
    client.trading_schedule_by_symbol("STK", "AAPL", "NASDAQ", "NASDAQ")
    url = exchange.url.replace("http", "ws") + "/v1/api/ws"
    stream = IbkrWsClient(account_id=account, url=url, ibkr_client=client, sink=CallbackSink())
    stream.start()
    stream.subscribe(OrdersSubscription())
    stream.subscribe(PnlSubscription())
    wait_until(lambda: {b"sor", b"spl"} <= {it.body[:3] for it in exchange.recorder.requests})
    stream._runtime.send("tic")  # `tic()` would wait for an echo.
    wait_until(lambda: any(it.body == b"tic" for it in exchange.recorder.requests))
    stream.shutdown()


ours, theirs, trader = Exchange(), Exchange(), Trader()
# Each answer is given once. The trader then opens a session, waits for it, and pages through positions.
detours = {"/iserver/accounts": (401, {}), "/ssodh/init": (200, {"authenticated": False}), "/portfolio2/": (404, {})}
ours.recorder.intercept = lambda it: next(
    (detours.pop(path, None) for path in list(detours) if path in it.target), None
)
trader.add_account("ann", ours, "ibkr", limits={"orderValue": 50000})
trader.trade_every_way(has_fill_or_kill=False)
key_script = Path(__file__).parents[2] / "clients/trading/private_key.py"
key = subprocess.check_output([sys.executable, key_script], text=True)
trader.add_account("oauth", ours, "ibkr", key="application", secret=key, keyId="main", login="ann", ip="127.0.0.1")
run_library(theirs)
assert_same_requests(ours, theirs, REASONS)
