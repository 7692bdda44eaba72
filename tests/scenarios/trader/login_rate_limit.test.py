"""The requests of an OAuth login count against the account's rate limit."""

import time

from subscriber_service import Service, run_tests

BROKERS = {"alpaca": {"oauth": True}, "schwab": {}}


def log_in(service: Service, account: str, status: int) -> None:
    redirect = service.authorize(account, "ann")
    service.api("POST", "login", status, state=redirect["state"], code=redirect["code"])


def login_waits_for_two_permits(service: Service) -> None:
    for broker, fields in BROKERS.items():
        started_at = time.monotonic()
        service.add(broker, broker=broker, requestsPerMinute=60, **fields)
        log_in(service, broker, 200)
        assert time.monotonic() - started_at >= 2


def login_respects_the_brokers_pause(service: Service) -> None:
    service.responses = {"/oauth/token": (429, {})}
    for count, (broker, fields) in enumerate(BROKERS.items(), 1):
        service.add(broker, broker=broker, url=service.mock, **fields)
        for _ in range(2):
            log_in(service, broker, 502)
        assert len(service.bodies("/oauth/token")) == count


run_tests(login_waits_for_two_permits, login_respects_the_brokers_pause)
