"""A change that Alpaca makes despite an error is not reported as rejected."""

from subscriber_service import Service, run_tests, until


def error_does_not_hide_the_change(service: Service) -> None:
    """The message and the outcome are those of alpacahq/alpaca-trade-api-python#306."""
    service.add("ann", url=service.mock)
    route, share = "accounts/ann/orders", {"symbol": "AAPL", "quantity": 1}
    service.api("POST", route, 201, id="buy", side="buy", type="market", **share)
    until(lambda: service.api("GET", "orders/buy")["state"] == "filled")
    service.api("POST", route, 201, id="stop", side="sell", type="stop", stopPrice=90, **share)
    until(lambda: service.api("GET", "orders/stop")["state"] == "working")
    service.error_after_patch = "unable to replace order, order isn't sent to exchange yet"
    service.api("PATCH", "orders/stop", 202, stopPrice=95)
    until(lambda: service.api("GET", "orders/stop")["stopPrice"] == 95)
    # The fill's event follows any notice about the change.
    service.control("prices/AAPL", price=94)
    until(lambda: any('"sell"' in body for body in service.bodies("/trades")))
    assert not any("unchanged" in body for body in service.bodies("/notices"))


run_tests(error_does_not_hide_the_change)
