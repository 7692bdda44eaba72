"""A lasting login problem reaches Discord once and a metric, and is no failure of the broker."""
# needs: long

import json

import requests
from subscriber_service import Service, run_tests, until


def wait_for_posts(service: Service, *names: str) -> None:
    """Waits for exactly one message about each account."""
    until(lambda: service.api("GET", "health")["discord"]["sent"] >= len(names), 100)
    posted = [json.loads(it)["content"].split(":")[0] for it in service.bodies("/webhook/")]
    assert sorted(posted) == sorted(names), posted


def each_problem_is_posted_once(service: Service) -> None:
    service.reload(f"discord_url = '{service.mock}/webhook/operator'")
    service.add("gateway", broker="ibkr", url=f"{service.mock}/v1/api", key=None, secret=None)
    service.add("key", url=service.mock)
    service.add("token", broker="schwab", url=service.mock, portfolioSeconds=1)
    service.api("POST", "login", **service.authorize("token", "ann"))
    names = ("gateway", "key", "token")
    service.wait_until_connected(*names)
    refusals = dict.fromkeys(("/v1/api/", "/v2/", "/trader/"), (401, {"message": "unauthorized"}))
    service.responses = refusals | {"/oauth/token": (400, {"error": "invalid_grant"})}
    service.received.clear()
    assert all(service.account(name)["state"] == "trouble" for name in names)
    wait_for_posts(service, *names)
    assert len(service.bodies("/oauth/token")) <= 15, "a dead token is retried with backoff"
    assert "accounts_needing_login 3" in requests.get(f"{service.url}/metrics", timeout=30).text

    # Only an account that has worked in between is posted again.
    service.api("DELETE", "accounts/token")
    del service.responses["/v2/"]
    service.wait_until_connected("key")
    until(lambda: (service.dir / "data/discord-queue").read_text().count("login_problem") == 1)
    service.stop()
    service.responses = refusals
    service.received.clear()
    service.restart()
    wait_for_posts(service, "key")
    assert service.api("GET", "health")["brokerSuccess"] is None


run_tests(each_problem_is_posted_once)
