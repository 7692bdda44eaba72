"""A broker account stays with its user, and the right login repairs a wrong account."""

from subscriber_service import Service, run_tests, until

MARKET = {"symbol": "AAPL", "side": "buy", "type": "market", "quantity": 1}


def assert_refused(service: Service, name: str, reason: str = "belongs to another user") -> None:
    until(lambda: service.account(name)["state"] != "asked")
    account = service.account(name)
    assert (account["state"], account["portfolio"]) == ("wrong", None), account
    assert reason in account["reason"], account
    service.api("POST", f"accounts/{name}/orders", 409, **MARKET)
    assert not service.bodies(f"/users/{name}/portfolio")


def first_user_keeps_the_account(service: Service) -> None:
    service.add("zoe")
    service.wait_until_connected("zoe")
    number = service.account("zoe")["number"]
    service.add("bob", key="zoe")
    assert_refused(service, "bob")
    assert "bob: NOT GOOD" in service.cli("check")
    # Accounts start in alphabetical order.
    service.restart()
    assert_refused(service, "bob")
    service.wait_until_connected("zoe")
    service.api("DELETE", "accounts/zoe")
    service.restart()
    assert_refused(service, "bob")

    # Earlier releases bound both names, and at first stored no users.
    service.add("zoe")
    service.stop()
    (service.dir / "data/account-bob").write_text(number)
    (service.dir / "data/user-zoe").unlink()
    service.restart()
    service.wait_until_connected("bob", "zoe")
    assert "is shared with" in (service.dir / "log").read_text()
    service.add("joint", key="zoe", number=number)
    service.wait_until_connected("joint")


def wrong_account_shows_no_figures(service: Service) -> None:
    service.add("zoe", url=service.mock)
    service.api("POST", "accounts/zoe/orders", 201, id="hers", **MARKET)
    until(lambda: service.api("GET", "orders/hers")["state"] == "filled")
    service.control("prices/AAPL", price=50)
    service.responses = {"/v2/positions": (200, [{"symbol": "MSFT"}])}
    service.add("bob", url=service.mock, key="zoe", limits={"dayLoss": 1})
    assert_refused(service, "bob")
    assert service.account("zoe")["unreadableRows"]
    assert not service.account("bob")["unreadableRows"]


def wrong_account_hides_the_owners_number(service: Service) -> None:
    service.add("zoe")
    service.wait_until_connected("zoe")
    number = service.account("zoe")["number"]
    for name, fields in {"bob": {}, "cat": {"number": "PA999"}, "dan": {"environment": "live"}}.items():
        service.add(name, key="zoe", **fields)
        assert_refused(service, name, "another user")
        order = service.api("POST", f"accounts/{name}/orders", 409, **MARKET)
        assert number not in str([service.account(name), order]), name


def refused_choice_can_be_changed(service: Service) -> None:
    service.control("schwab", more_accounts=1)

    def choose(name: str, index: int) -> None:
        redirect = service.authorize(name, "ann")
        choices = service.api("POST", "login", **redirect)["choices"]
        service.api("POST", "login", state=redirect["state"], number=choices[index])

    for name in ("ann", "bob"):
        service.add(name, broker="schwab", key="app")
    choose("ann", 0)
    service.wait_until_connected("ann")
    choose("bob", 0)
    assert_refused(service, "bob")
    choose("bob", 1)
    service.wait_until_connected("bob")


def start_order_decides_nothing(service: Service) -> None:
    gateway = f"broker = 'ibkr'\nurl = '{service.exchange}/v1/api'\nrequests_per_minute = 6000\n"
    service.reload(f"[accounts.bob]\n{gateway}[accounts.zoe]\n{gateway}")
    for name in ("bob", "zoe"):
        assert_refused(service, name, "same key or gateway")
    service.reload(f"{service.settings}number = '{service.account('zoe')['number']}'")
    service.wait_until_connected("zoe")
    assert_refused(service, "bob", "another user")


def own_login_repairs_the_account(service: Service) -> None:
    for broker in ("alpaca", "schwab"):
        first, second = f"{broker}-first", f"{broker}-second"
        for name in (first, second):
            service.add(name, broker=broker, key="app", oauth=broker == "alpaca")
        service.api("POST", "login", **service.authorize(first, first))
        service.wait_until_connected(first)
        service.api("POST", "login", **service.authorize(second, first))
        assert_refused(service, second)
        service.api("POST", "login", **service.authorize(second, second))
        service.wait_until_connected(second)
        assert service.account(first)["number"] != service.account(second)["number"]


def paper_login_repairs_the_account(service: Service) -> None:
    service.responses = {
        "/iserver/accounts": (200, {"accounts": ["U1"], "isPaper": False}),
        "/U1/positions": (200, []),
        "/U1/ledger": (200, {"BASE": {"cashbalance": 1, "netliquidationvalue": 1}}),
    }
    service.add("ann", broker="ibkr", url=f"{service.mock}/v1/api", key=None, secret=None)
    assert_refused(service, "ann", "real money")
    service.responses = {}
    until(lambda: service.api("GET", "accounts")[0]["state"] == "ok")
    service.api("POST", "accounts/ann/orders", 201, id="first", **MARKET)
    until(lambda: service.api("GET", "orders/first")["state"] == "filled")


run_tests(
    first_user_keeps_the_account,
    wrong_account_shows_no_figures,
    wrong_account_hides_the_owners_number,
    refused_choice_can_be_changed,
    start_order_decides_nothing,
    own_login_repairs_the_account,
    paper_login_repairs_the_account,
)
