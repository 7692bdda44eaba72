"""A WSGI application in which every route takes 50 ms and returns the cookie's user."""

import json
import time
from wsgiref.types import StartResponse, WSGIEnvironment

WORK_S = 0.05


def application(environ: WSGIEnvironment, start_response: StartResponse) -> list[bytes]:
    time.sleep(WORK_S)
    body = json.dumps({"id": environ.get("HTTP_COOKIE", "").removeprefix("sid=")}).encode()
    headers = [("Content-Type", "application/json"), ("Content-Length", str(len(body)))]
    start_response("200 OK", headers)
    return [body]
