"""Compares the trader's requests with those of a broker's client library.

Each request is paired with the library's most similar one on the same route. A difference reads
`ROUTE: FIELD: OURS, theirs THEIRS`. A table maps regular expressions for differences to reasons.
"""

import json
import re
from contextlib import suppress
from urllib.parse import parse_qsl, urlsplit

from processes import wait_until

# Values that vary between runs. Their format is still compared.
VARYING = {
    # First, because a random WebSocket key can contain one of the other patterns.
    r"[\w+/]{22}==(?=\")": "BASE64",
    r"127\.0\.0\.1:\d+": "HOST",
    r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}": "UUID",
    r"[0-9a-fA-F]{32,}": "HEX",
    r"\d{4}-\d\d-\d\d": "DATE",
    r"T\d\d:\d\d:\d\d": " TIME",
    r"(?<=TIME)\.\d+": ".FRACTION",
    r"(?<=Bearer )[^\"]+": "TOKEN",
    r"DU\d+": "ACCOUNT",
    r"(?<=/)\d{6,}": "ID",
}

COMMON_REASONS = {
    r'.*: header user-agent: "tidings.*", theirs ".*"': "Each client names itself.",
    r"GET \S*/(ws|stream): header accept(-encoding)?: .*, theirs none": (
        "The trader opens a stream with its HTTP client. RFC 6455, 4.1 allows further headers."
    ),
    r'(GET|DELETE) .*: header content-length: none, theirs "0"': "Advised by RFC 9110, 8.6.",
    r'.*: header accept-encoding: "gzip", theirs "gzip, .*"': "The trader decodes only gzip.",
    r'.*: header connection: none, theirs "keep-alive"': "The default of HTTP/1.1.",
}

# Requests that the trader makes only in a run that lasts about a minute.
UNSENT_KEEPALIVES = {'MESSAGE /v1/api/ws: not sent by the trader: body "tic"'}


def normalize(text):
    """Replaces varying values with placeholders."""
    for pattern, placeholder in VARYING.items():
        text = re.sub(pattern, placeholder, text)
    return text


def leaves(name, value):
    """Yields the path and JSON text of each scalar or empty container."""
    if value and isinstance(value, (dict, list)):
        for key, child in value.items() if isinstance(value, dict) else enumerate(value):
            yield from leaves(f"{name}{'.' if ' ' in name else ' '}{key}", child)
    else:
        is_whole = isinstance(value, float) and value.is_integer()
        yield name, normalize(json.dumps(int(value) if is_whole else value))


def describe(request):
    """Returns a request's route and fields."""
    target, body = urlsplit(request.target), request.body.decode()
    headers = request.headers | ({"content-length": "LENGTH"} if body and "content-length" in request.headers else {})
    if "urlencoded" in headers.get("content-type", ""):
        body = dict(parse_qsl(body))
    else:
        with suppress(ValueError):
            body = json.loads(body)
    path = normalize(target.path)
    parts = {"header": headers, "query": dict(parse_qsl(target.query, keep_blank_values=True))}
    fields = [leaf for name, part in parts.items() if part for leaf in leaves(name, part)]
    fields += [("path", path), *(leaves("body", body) if request.body else [])]
    return f"{request.method} {path.rstrip('/')}", frozenset(fields)


def differences(ours, theirs):
    """Describes the differences between two requests on one route."""
    route, left, right = ours[0], dict(ours[1]), dict(theirs[1])
    names = {name for name, _ in ours[1] ^ theirs[1]}
    return {f"{route}: {it}: {left.get(it, 'none')}, theirs {right.get(it, 'none')}" for it in names}


def find_problems(ours, theirs, reasons):
    """Lists unexplained differences, stale reasons, and requests that only one side made."""

    def unexplained(found):
        return {it for it in found if not any(re.fullmatch(pattern, it) for pattern in reasons)}

    found, unpaired = set(), set(theirs)
    for request in ours:
        options = {it: differences(request, it) for it in theirs if it[0] == request[0]}
        distances = {it: (len(unexplained(each)), len(each)) for it, each in options.items()}
        nearest = [it for it in options if distances[it] == min(distances.values())]
        unpaired.difference_update(nearest)
        found.update(*(options[it] for it in nearest))
        if not nearest:
            found.add(f"{request[0]}: no counterpart")
    for route, fields in unpaired:
        content = ", ".join(f"{name} {value}" for name, value in sorted(fields) if name.startswith(("query", "body")))
        found.add(f"{route}: not sent by the trader: {content}")
    stale = [pattern for pattern in reasons if not any(re.fullmatch(pattern, it) for it in found)]
    return [*sorted(unexplained(found) - UNSENT_KEEPALIVES), *(f"stale reason: {pattern}" for pattern in stale)]


def assert_same_requests(ours, theirs, reasons):
    """Compares what two exchanges received, waiting for the trader's periodic requests."""
    expected = {describe(request) for request in theirs.recorder.requests}
    sent, problems = set(), ["the trader sent nothing"]

    def is_same():
        known = len(sent)
        while ours.recorder.requests:
            sent.add(describe(ours.recorder.requests.pop()))
        if len(sent) > known:
            problems[:] = find_problems(sent, expected, COMMON_REASONS | reasons)
        return not problems

    wait_until(is_same, lambda: "\n" + "\n".join(problems))
    print(f"{len(sent)} kinds of request compared")
