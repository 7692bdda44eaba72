"""The hook's secret can be rotated without a refused order."""

from subscriber_service import KEY, Service, run_tests

PREVIOUS = "the secret that the node still has"


def previous_secret_works_until_it_is_removed(service: Service) -> None:
    def statuses() -> list[int]:
        secrets = [KEY, PREVIOUS, "a secret that nobody has"]
        return [service.send_hook(secret, "ann", "order:list", {}).status_code for secret in secrets]

    service.reload(f"previous_hook_secret = '{PREVIOUS}'")
    assert statuses() == [200, 200, 401]
    service.reload("")
    assert statuses() == [200, 401, 401]


run_tests(previous_secret_works_until_it_is_removed)
