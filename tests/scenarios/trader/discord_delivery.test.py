"""Discord gets each message once, whatever happens to the node, to Discord and to the trader."""

import json

from subscriber_service import Service, run_tests, until

MARKET = {"symbol": "AAPL", "side": "buy", "type": "market", "quantity": 1}


def buy(service: Service, name: str) -> None:
    service.api("POST", "accounts/ann/orders", 201, id=name, **MARKET)
    until(lambda: service.api("GET", f"orders/{name}")["state"] == "filled")


def assert_posted(service: Service, *names: str) -> None:
    """Waits for the messages that the running trader posts, and forgets them."""
    until(lambda: service.account("ann")["discord"]["sent"] >= len(names))
    posted = [json.loads(it)["content"].split()[-1] for it in service.bodies("/webhook/")]
    assert posted == [f"({name})" for name in names], posted
    service.received.clear()


def node_is_down(service: Service) -> None:
    service.responses["/api/v1/users"] = (503, {})
    service.reload(f"discord_url = '{service.mock}/webhook/operator'")
    service.add("ann")
    buy(service, "a")
    buy(service, "b")
    assert_posted(service, "a", "b")
    service.restart()
    buy(service, "c")
    assert_posted(service, "c")

    # Earlier releases stored no queue, and had posted only the first of these.
    service.stop()
    (service.dir / "data/discord-queue").unlink()
    service.restart()
    assert_posted(service, "b", "c")


def discord_is_down(service: Service) -> None:
    service.held_path = "/webhook/"
    service.reload(f"discord_hosts = ['{service.mock_host}']")
    service.add("ann", discordUrl=f"{service.mock}/webhook/ann")
    buy(service, "a")
    buy(service, "b")
    until(lambda: service.bodies("/webhook/") and service.bodies("trades/executed")[1:])
    service.stop()
    service.held_path = None
    service.received.clear()
    service.restart()
    assert_posted(service, "a", "b")


run_tests(node_is_down, discord_is_down)
