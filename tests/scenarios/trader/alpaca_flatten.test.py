"""Flattens an Alpaca account with held stops and an unreadable position, while sales are refused."""

from processes import Exchange, Trader, wait_until

exchange, trader = Exchange(), Trader()


def buy(symbol, stop=None, **fields):
    """Places an external order, as a bracket if it has a stop."""
    exchange.call("PUT", f"/exchange/prices/{symbol}", {"price": 100})
    order = {"symbol": symbol, "side": "buy", "qty": 10, "type": "market", "time_in_force": "gtc"}
    if stop:
        order.update(order_class="bracket", take_profit={"limit_price": 120}, stop_loss={"stop_price": stop})
    exchange.call("POST", "/v2/orders", order | fields)


def open_types():
    """Returns the types of the orders that are listed as open."""
    return {order["type"] for order in exchange.call("GET", "/v2/orders")}


def intercept(request):
    """Refuses market orders, and drops the quantity of one position."""
    if request.target == "/v2/positions":
        rows = exchange.call("GET", request.target)
        return 200, [row | {"qty": None} if row["symbol"] == "TSLA" else row for row in rows]
    return b'"market"' in request.body and (422, {"message": "halted"})


buy("AAPL", stop=90)
buy("MSFT")
buy("MSFT", stop=40, type="limit", limit_price=50)
buy("TSLA", stop=80)
wait_until(lambda: open_types() == {"limit"}, open_types)
exchange.recorder.intercept = intercept
trader.add_account("ann", exchange, "alpaca", key="ann", secret="secret")
trader.call("POST", "accounts/ann/flatten", {})
trader.wait_for("accounts/ann/flatten", state="ended")

result = trader.call("GET", "accounts/ann/flatten")["reason"]
assert result.split("; ") == [
    "a position is not closed: cannot read the broker's position TSLA: qty is missing or invalid",
    "10 AAPL are still held: halted (their stop was restored)",
    "10 MSFT are still held: halted (they have no stop)",
], result
orders = exchange.call("GET", "/v2/orders?status=all")
left = {(it["symbol"], it["stop_price"]) for it in orders if it["status"] in ("new", "held")}
assert left == {("AAPL", "90"), ("TSLA", "80"), ("TSLA", None)}, left
