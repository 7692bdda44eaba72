"""A trader with a simulated exchange, and one mock server for its gateway and its webhooks."""

import hmac
import json
import os
import re
import subprocess
import tempfile
import threading
import time
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import requests

TRADER = os.environ["TRADER_BINARY"]
KEY = "0123456789abcdef0123456789abcdef"
TIMEOUT_SECONDS = 30


def until(condition, seconds=TIMEOUT_SECONDS):
    """Returns the first true result of `condition`."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, "the condition was never met"
        time.sleep(0.1)
    return result


class Handler(BaseHTTPRequestHandler):
    """Records requests, holds those that the test names, and forwards a broker's requests."""

    def do_GET(self):
        service = self.server.service
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        service.received.append((self.path, self.headers, body.decode()))
        if service.held_path and service.held_path in self.path:
            service.release.wait()
        status, headers, content = 200, {"content-length": "2"}, b"{}"
        if self.path.endswith("/deleted") or "upgrade" in self.headers:
            status = 404
        elif canned := next((v for k, v in service.responses.items() if k in self.path), None):
            status, content = canned[0], json.dumps(canned[1]).encode()
            headers = {"content-length": str(len(content))}
        elif not self.path.startswith(("/api/", "/webhook/")):
            dropped = ("host", "accept-encoding")
            forwarded = {k: v for k, v in self.headers.items() if k.lower() not in dropped}
            response = requests.request(
                self.command,
                service.exchange + self.path,
                headers=forwarded,
                data=body,
                allow_redirects=False,
                timeout=TIMEOUT_SECONDS,
            )
            status, headers, content = response.status_code, response.headers, response.content
            if self.command == "PATCH" and service.error_after_patch:
                status, content = 422, json.dumps({"message": service.error_after_patch}).encode()
            headers.pop("content-encoding", None)
            headers["content-length"] = str(len(content))
        self.send_response_only(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)

    def do_POST(self):
        self.do_GET()

    def do_PUT(self):
        self.do_GET()

    def do_PATCH(self):
        self.do_GET()

    def do_DELETE(self):
        self.do_GET()

    def handle(self):
        # The trader and the exchange are killed with requests in flight.
        with suppress(OSError):
            super().handle()


class Service:
    """A running trader. `cleanup` is the `ExitStack` that stops everything."""

    def __init__(self, cleanup):
        self.cleanup = cleanup
        self.dir = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        self.received, self.held_path, self.release = [], None, threading.Event()
        # Statuses and bodies that replace the broker's, by a part of the path.
        self.responses = {}
        # Error that replaces the response to a change that the broker has made.
        self.error_after_patch = None
        cleanup.callback(self.release.set)
        _, self.exchange = self.spawn("exchange", "--listen", "127.0.0.1:0", "--rate", "0")
        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        server.socket.listen(128)
        server.service = self
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.mock_host = f"127.0.0.1:{server.server_port}"
        self.mock = f"http://{self.mock_host}"
        self.settings, self.process = "", None
        self.restart()

    def spawn(self, *arguments):
        with (self.dir / "log").open("a") as log:
            command = [TRADER, "--with-parent", *arguments]
            process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, text=True)
        self.cleanup.enter_context(process)
        self.cleanup.callback(process.kill)
        return process, re.search(r"http://\S+", process.stdout.readline())[0]

    def write_settings(self, name, listen):
        path = self.dir / name
        path.write_text(
            f"listen = '{listen}'\ndata_dir = '{self.dir}/data'\n"
            f"api_key = '{KEY}'\ntoken_key = '{KEY}'\nhook_secret = '{KEY}'\n"
            f"gateway.url = '{self.mock}'\ngateway.api_key = 'key'\n{self.settings}"
        )
        return path

    def stop(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def restart(self):
        self.stop()
        config = self.write_settings("trader.toml", "127.0.0.1:0")
        self.process, self.url = self.spawn("serve", "--config", config)

    def reload(self, settings):
        self.settings = settings
        self.write_settings("trader.toml", "127.0.0.1:0")
        self.api("POST", "reload")

    def cli(self, command, stdin=""):
        config = self.write_settings("cli.toml", urlsplit(self.url).netloc)
        arguments = [TRADER, *command.split(), "--config", config]
        done = subprocess.run(arguments, input=stdin, capture_output=True, text=True, check=False)
        return done.stdout + done.stderr

    def api(self, method, path, status=200, **body):
        response = requests.request(
            method,
            f"{self.url}/api/v1/{path}",
            json=body or None,
            headers={"Authorization": f"Bearer {KEY}"},
            timeout=TIMEOUT_SECONDS,
        )
        assert response.status_code == status, (path, response.status_code, response.text)
        return response.json()

    def hook(self, user, event, **argument):
        return self.send_hook(KEY, user, event, argument).json()["results"][0]

    def send_hook(self, secret, user, event, argument):
        events = [{"id": "1", "event": event, "user": user, "args": [argument]}]
        body, now = json.dumps({"events": events}), int(time.time())
        signature = hmac.new(secret.encode(), f"{now}.{body}".encode(), "sha256").hexdigest()
        headers = {"tidings-signature": f"t={now},v1={signature}"}
        return requests.post(f"{self.url}/hook", body, headers=headers, timeout=TIMEOUT_SECONDS)

    def control(self, path, **body):
        """Changes the exchange, as its customer `ann`."""
        headers = {"APCA-API-KEY-ID": "ann", "APCA-API-SECRET-KEY": "s"}
        url = f"{self.exchange}/exchange/{path}"
        requests.put(url, json=body, headers=headers, timeout=TIMEOUT_SECONDS).raise_for_status()

    def add(self, name, status=201, **fields):
        defaults = {"broker": "alpaca", "url": self.exchange, "key": name, "secret": "s"}
        defaults["requestsPerMinute"] = 6000
        self.api("POST", "accounts", status, name=name, **defaults | fields)

    def authorize(self, account, customer):
        """Logs in on the broker's page, and returns the parameters of the redirect."""
        url = self.api("POST", f"accounts/{account}/login")["url"]
        form = {"user": customer, "password": "s", "answer": "allow"}
        response = requests.post(url, form, allow_redirects=False, timeout=TIMEOUT_SECONDS)
        return dict(parse_qsl(urlsplit(response.headers["location"]).query))

    def account(self, name):
        return self.api("GET", f"accounts/{name}")

    def wait_until_connected(self, *names):
        until(lambda: all(self.account(name)["state"] == "ok" for name in names))

    def bodies(self, path_part):
        return [body for path, _, body in self.received if path_part in path]


def run_tests(*tests):
    """Runs each test whose name contains ONLY, with a service of its own, and AAPL at 100."""
    selected = [test for test in tests if os.environ.get("ONLY", "") in test.__name__]
    assert selected, "no test matches"
    for test in selected:
        with ExitStack() as cleanup:
            service = Service(cleanup)
            service.control("prices/AAPL", price=100)
            test(service)
            print("ok", test.__name__)
