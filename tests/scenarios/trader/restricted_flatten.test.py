"""A flatten keeps the stops of an account that would accept neither a sale nor a new stop."""

from subscriber_service import Service, run_tests, until


def place(service: Service, state: str, **fields: object) -> None:
    service.api("POST", "accounts/ann/orders", 201, id=state, symbol="AAPL", quantity=1, **fields)
    until(lambda: service.api("GET", f"orders/{state}")["state"] == state)


def blocked_account_keeps_its_stop(service: Service) -> None:
    service.add("ann", url=service.mock)
    place(service, "filled", side="buy", type="market")
    place(service, "working", side="sell", type="stop", stopPrice=90)
    account = {"account_number": service.account("ann")["number"], "trading_blocked": True}
    service.responses = {"/activities": (200, []), "/v2/account": (200, account)}
    assert "has restricted the account" in service.cli("flatten --account ann")
    assert not service.api("GET", "orders/working")["cancelWanted"]


run_tests(blocked_account_keeps_its_stop)
