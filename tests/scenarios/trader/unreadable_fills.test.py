"""The list of trades shows an unreadable fill until the broker lists it in a readable form."""

import csv
from datetime import UTC, datetime

from subscriber_service import Service, run_tests, until

TRADES = "accounts/ann/trades"


def unreadable_fill_is_listed(service: Service) -> None:
    fill = {"id": "odd", "order_id": "1", "symbol": "AAPL", "side": "buy", "qty": "1"}
    service.responses = {"activity_types=FILL": (200, [fill])}
    service.add("ann", url=service.mock)
    [description] = until(lambda: service.api("GET", TRADES)["unreadableRows"])
    assert "odd" in description

    service.responses = {}
    service.restart()
    assert description in service.cli("trades --account ann")
    rows = csv.DictReader(service.cli("trades --account ann --csv").splitlines())
    assert [row["note"] for row in rows] == [description]
    assert not service.api("GET", f"{TRADES}?year=2000")["unreadableRows"]

    fill |= {"price": "100", "transaction_time": datetime.now(UTC).isoformat()}
    service.responses = {"activity_types=FILL": (200, [fill])}
    service.restart()
    until(lambda: not service.api("GET", TRADES)["unreadableRows"])
    assert len(service.api("GET", TRADES)["trades"]) == 1


run_tests(unreadable_fill_is_listed)
