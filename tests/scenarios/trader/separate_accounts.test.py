"""Accounts have their own order ids, events and webhooks, and share only a user's Schwab login."""

import json
from concurrent.futures import ThreadPoolExecutor

from subscriber_service import run_tests, until

MARKET = {"symbol": "AAPL", "side": "buy", "type": "market", "quantity": 1}
RESTING = MARKET | {"type": "limit", "limitPrice": 99}


def place(service, account, order_id, status=201, order=RESTING):
    return service.api("POST", f"accounts/{account}/orders", status, id=order_id, **order)


def id_is_reserved_while_its_request_waits(service):
    service.add("ann", url=service.mock, limits={"pricePercent": 5})
    service.add("bob")
    service.wait_until_connected("ann", "bob")
    service.held_path = "/latest"
    with ThreadPoolExecutor() as pool:
        attempts = [pool.submit(place, service, "ann", "signal") for _ in range(2)]
        until(lambda: service.bodies("/latest"))
        place(service, "bob", "signal", 409)
        refused = service.hook("bob", "order:place", id="signal", **RESTING)
        assert refused["refuse"]["code"] == "id_taken"
        service.release.set()
        assert [attempt.result()["id"] for attempt in attempts] == ["signal"] * 2

    # A refused request releases its id.
    place(service, "ann", "refused", 422, RESTING | {"limitPrice": 1})
    place(service, "bob", "refused")

    job = service.api("POST", "accounts/ann/flatten", 202)
    place(service, "bob", f"exit-{job['id']}-AAPL", 409)


def id_in_two_accounts_needs_the_account(service):
    service.add("one", user="ann")
    service.add("two", user="ann")
    place(service, "one", "twin")
    until(lambda: service.api("GET", "orders/twin")["state"] == "working")
    service.api("DELETE", "accounts/one")
    place(service, "two", "twin")
    service.add("one", user="ann")
    service.restart()

    routes = [("GET", ""), ("DELETE", ""), ("PATCH", ""), ("GET", "/story"), ("POST", "/settle")]
    for method, suffix in routes:
        assert service.api(method, f"orders/twin{suffix}", 409)["error"]["code"] == "ambiguous_id"
    for event in ("order:cancel", "order:replace"):
        assert service.hook("ann", event, id="twin")["refuse"]["code"] == "ambiguous_id"
        assert service.hook("bob", event, id="twin", account="two")["refuse"]["code"] == "not_found"
    for name in ("one", "two"):
        assert place(service, name, "twin")["account"] == name
        assert service.api("GET", f"accounts/{name}/orders/twin/story")["order"]["account"] == name
    assert "canceled" in service.cli("order cancel twin --account two")
    assert not service.api("GET", "accounts/one/orders/twin")["cancelWanted"]
    replaced = service.hook("ann", "order:replace", id="twin", account="one", limitPrice=98)
    assert replaced["ack"][0]["order"]["account"] == "one"


def schwab_login_is_shared(service):
    """A new login revokes the previous one's tokens: alexgolec/schwab-py#94."""

    def add(name, user="ann", **fields):
        service.add(name, broker="schwab", url=service.mock, key="app", user=user, **fields)

    def log_in(name, customer="ann", status=200):
        service.api("POST", "login", status, **service.authorize(name, customer))

    service.control("schwab", more_accounts=1)
    add("main")
    status = service.account("main")
    assert (status["state"], status["portfolio"], status["unreadableRows"]) == ("asked", None, [])
    assert "nobody has logged in" in service.cli("check")
    redirect = service.authorize("main", "ann")
    ira, main = service.api("POST", "login", **redirect)["choices"]
    service.api("POST", "login", state=redirect["state"], number=main)
    add("ira", number=ira)
    add("stranger", user="bob", number=ira)
    service.wait_until_connected("main", "ira")
    service.restart()
    service.wait_until_connected("main", "ira")
    refreshes = [body for body in service.bodies("/oauth/token") if "refresh_token" in body]
    assert len(refreshes) == 2, "one refresh for each start"

    add("business")
    log_in("business", "company")
    log_in("ira")
    service.wait_until_connected("main", "ira", "business")
    # The wrong login for one account still revokes the tokens of the others.
    log_in("business", status=409)
    service.wait_until_connected("main", "ira", "business")

    service.api("POST", "accounts/ira/disconnect")
    service.wait_until_connected("main")
    log_in("main")
    assert service.account("ira")["state"] == "disconnected"
    log_in("ira")
    service.api("DELETE", "accounts/ira")
    service.restart()
    service.wait_until_connected("main", "business")
    assert service.account("stranger")["loginEnds"] is None


def webhooks_and_events_are_per_account(service):
    webhook = f"{service.mock}/webhook/hidden-token"
    service.add("ann", 400, discordUrl=f"{webhook}/ann")
    (service.dir / "url").write_text(f"{webhook}/filed\n")
    settings = (
        f"discord_url = '{webhook}/operator'\n[accounts.filed]\nbroker = 'alpaca'\nkey = 'filed'\n"
        f"secret = 's'\nurl = '{service.exchange}'\ndiscord_url_file = '{service.dir}/url'"
    )
    service.reload(f"discord_hosts = ['{service.mock_host}']\n{settings}")
    service.held_path = "token/slow"
    for name in ("slow", "deleted"):
        service.add(name, discordUrl=f"{webhook}/{name}")
    service.add("idle")
    service.add("ann")
    assert "set the" in service.cli("account discord ann --url-file -", f"{webhook}/ann\n")
    service.restart()

    names = ("slow", "deleted", "ann", "filed")
    for name in names:
        place(service, name, name, order=MARKET)
        [message] = until(lambda name=name: service.bodies(f"token/{name}"))
        assert json.loads(message)["content"].startswith(f"{name}: buy 1 AAPL")
    until(lambda: len(service.bodies("token/operator")) == len(names))
    until(lambda: "✓ Discord" in service.cli("onboard ann"))
    until(lambda: "was deleted" in service.cli("onboard deleted"))
    assert "✗ Discord" in service.cli("onboard idle")

    until(lambda: service.bodies("/ann/portfolio") and service.bodies("/ann/trades"))
    for path, headers, body in service.received:
        if "/users/ann/" in path:
            assert json.loads(body)["account"] == "ann"
            assert path.endswith("/portfolio") or headers["idempotency-key"].startswith("ann:")

    assert "removed" in service.cli("account discord ann --remove")
    assert not service.account("ann")["discord"]["own"]
    assert "hidden-token" not in json.dumps(service.api("GET", "health"))
    service.reload(settings)
    assert not service.account("slow")["discord"]["own"]
    assert service.account("filed")["discord"]["own"]
    service.api("PATCH", "accounts/ann", 400, discordUrl=f"{webhook}/ann")
    service.process.kill()
    service.process.wait()
    files = [service.dir / "log", *(service.dir / "data").rglob("*")]
    assert not any(b"hidden-token" in path.read_bytes() for path in files if path.is_file())


def event_that_the_gateway_knows_counts_as_delivered(service):
    service.responses["/trades/executed"] = (409, {"error": {"code": "conflict"}})
    service.add("ann")
    service.wait_until_connected("ann")
    for count, order_id in enumerate(("first", "second"), 1):
        place(service, "ann", order_id, order=MARKET)
        until(lambda count=count: len(service.bodies("/trades/executed")) >= count)
    sent = [json.loads(body)["orderId"] for body in service.bodies("/trades/executed")]
    assert sent == ["first", "second"]


run_tests(
    id_is_reserved_while_its_request_waits,
    id_in_two_accounts_needs_the_account,
    schwab_login_is_shared,
    webhooks_and_events_are_per_account,
    event_that_the_gateway_knows_counts_as_delivered,
)
