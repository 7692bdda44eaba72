"""Interprets network errors and unexpected responses."""

TLS_ALERT = "\x15\x03"


def describe_network_error(error: BaseException) -> str:
    message = str(error) or type(error).__name__
    if "WRONG_VERSION_NUMBER" in message:
        return "the listener does not use TLS: use http://"
    return "the listener requires TLS: use https://" if message.startswith(TLS_ALERT) else message


def key_hint(status: int, key: str) -> str:
    if status == 401 and not key:
        return "set TIDINGS_API_KEY, or pass `key`"
    return "remove the quotes around the API key" if status == 401 and key.startswith(("'", '"')) else ""


def address_hint(address: str) -> str:
    return f"is {address} its private listener, by default at port 8081?"
