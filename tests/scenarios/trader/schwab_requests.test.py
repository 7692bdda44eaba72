"""Compares the trader's requests to Schwab with those of schwab-py."""

import asyncio
from datetime import UTC, datetime, timedelta

import httpx
from comparison import assert_same_requests
from processes import REDIRECT, Exchange, Trader, consent, wait_until
from schwab import auth
from schwab.orders import common, equities
from schwab.streaming import StreamClient
from schwab.utils import Utils

TRANSFER_TYPES = "ACH_RECEIPT ACH_DISBURSEMENT CASH_RECEIPT CASH_DISBURSEMENT ELECTRONIC_FUND WIRE_IN WIRE_OUT JOURNAL"
REASONS = {
    r'.*: query \w+: "DATE TIME.FRACTIONZ", theirs "DATE TIMEZ"': (
        "Schwab's OpenAPI asks for milliseconds, and schwabdev sends them."
    ),
    r"GET /ws: header sec-websocket-extensions: none, .*": "Compression is optional.",
    r'MESSAGE /ws: body \S+keys: "Account Activity", theirs "UUID"': "As schwabdev sends it.",
    r"POST /v1/oauth/token: body client_id: none, .*": "Basic authentication has it, as in schwabdev.",
    r'POST /v1/oauth/token: header accept: "\*/\*", .*': "As schwabdev sends it.",
    r'POST /v1/oauth/token: header content-type: "(.*)", theirs "\1;charset=UTF-8"': ("As schwabdev sends it."),
}


def log_in(exchange):
    """Returns a client. The library has no setting for the host, so its transport is redirected."""
    send = httpx.HTTPTransport().handle_request

    def redirect(_, request):
        request.url = httpx.URL(exchange.url).copy_with(raw_path=request.url.raw_path)
        request.headers["host"] = request.url.netloc.decode()
        return send(request)

    httpx.HTTPTransport.handle_request = redirect
    context = auth.get_auth_context("application", REDIRECT)
    received = consent(exchange.direct_url + httpx.URL(context.authorization_url).raw_path.decode())
    tokens = []
    auth.client_from_received_url("application", "secret", context, received, tokens.append)
    tokens[0]["token"]["expires_at"] = 1
    return auth.client_from_access_functions("application", "secret", tokens.pop, lambda *_, **__: None)


def sale(kind):
    """Builds a sale of two shares."""
    return equities.equity_sell_market("AAPL", 2).set_order_type(common.OrderType[kind])


def exits(profit, loss):
    """Builds a one-cancels-other pair."""
    return common.one_cancels_other(sale("LIMIT").set_price(profit), sale("STOP").set_stop_price(loss))


def place_orders(client, account):
    """Makes the counterparts of the trader's orders."""

    def place(order):
        return Utils(client, account).extract_order_id(client.place_order(account, order))

    def limit(price, duration):
        return equities.equity_buy_limit("AAPL", 2, price).set_duration(common.Duration[duration])

    bought = place(equities.equity_buy_market("AAPL", 20))
    wait_until(lambda: client.get_order(bought, account).json()["status"] == "FILLED")
    client.cancel_order(place(limit("90.5", "GOOD_TILL_CANCEL")), account)
    place(limit("91", "IMMEDIATE_OR_CANCEL"))
    place(limit("91", "FILL_OR_KILL"))
    stop = place(sale("STOP").set_stop_price("80"))
    client.replace_order(account, stop, sale("STOP").set_stop_price("81"))
    place(sale("STOP_LIMIT").set_stop_price("79").set_price("78"))
    for kind, offset in [("VALUE", 5), ("PERCENT", 6)]:
        order = sale("TRAILING_STOP").set_stop_price_offset(offset)
        order.set_stop_price_link_basis(common.StopPriceLinkBasis.BID)
        place(order.set_stop_price_link_type(common.StopPriceLinkType[kind]))
    place(common.first_triggers_second(limit("92", "DAY"), exits("130", "70")))
    client.replace_order(account, place(exits("140", "60")), exits("140", "61"))


async def run_library(exchange):
    """Makes the counterpart of each of the trader's requests."""
    client = log_in(exchange)
    account = client.get_account_numbers().json()[0]["hashValue"]
    place_orders(client, account)
    now = datetime.now(UTC)
    client.get_account(account, fields=[client.Account.Fields.POSITIONS])
    client.get_account(account)
    client.get_orders_for_account(account)
    kinds = client.Transactions.TransactionType
    for types in ["TRADE", TRANSFER_TYPES]:
        wanted = [kinds[name] for name in types.split()]
        client.get_transactions(account, start_date=now - timedelta(days=1), transaction_types=wanted)
    client.get_quotes(["AAPL"], fields=[client.Quote.Fields.QUOTE])
    client.get_market_hours([client.MarketHours.Market.EQUITY], date=now.date())
    stream = StreamClient(client)
    await stream.login()
    await stream.account_activity_sub()


ours, theirs, trader = Exchange(), Exchange(), Trader()
trader.add_account("ann", ours, "schwab", key="application", secret="secret")
# The trader refreshes a token that is refused.
ours.call("POST", "/exchange/faults", {"fault": "fail", "method": "GET", "status": 401})
trader.trade_every_way()
asyncio.run(run_library(theirs))
assert_same_requests(ours, theirs, REASONS)
