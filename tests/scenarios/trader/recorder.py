"""A proxy on loopback that records HTTP requests and a client's WebSocket messages."""

import http.client
import json
import socket
import threading
from contextlib import closing, suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

TEXT_FRAME = 1


@dataclass
class Request:
    """An HTTP request, or a WebSocket message with the method `MESSAGE`."""

    method: str
    target: str
    headers: dict
    body: bytes


class Recorder(ThreadingHTTPServer):
    """Forwards requests to a port, unless `intercept(request)` returns a status and a JSON body."""

    def __init__(self, upstream_port, intercept=lambda _: None):
        super().__init__(("127.0.0.1", 0), Handler)
        self.upstream = ("127.0.0.1", upstream_port)
        self.intercept = intercept
        self.requests = []
        self.url = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Handler(BaseHTTPRequestHandler):
    """Serves one connection of a `Recorder`."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        """Serves requests until either side disconnects."""
        with suppress(ConnectionError):
            while line := self.rfile.readline():
                self.raw_requestline = line
                if self.parse_request():
                    self._serve()

    def _serve(self):
        headers = {name.lower(): value for name, value in self.headers.items()}
        body = self.rfile.read(int(headers.get("content-length", 0)))
        request = Request(self.command, self.path, headers, body)
        self.server.requests.append(request)
        if answer := self.server.intercept(request):
            self._respond(answer[0], [], json.dumps(answer[1]).encode())
        elif "upgrade" in headers:
            self._tunnel()
        else:
            with closing(http.client.HTTPConnection(*self.server.upstream)) as upstream:
                upstream.request(self.command, self.path, body or None, headers)
                response = upstream.getresponse()
                self._respond(response.status, response.getheaders(), response.read())

    def _respond(self, status, headers, body):
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("content-length", "transfer-encoding"):
                self.send_header(name, value)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def _tunnel(self):
        with socket.create_connection(self.server.upstream) as upstream:
            headers = [f"{name}: {value}" for name, value in self.headers.items()]
            upstream.sendall("\r\n".join([self.requestline, *headers, "", ""]).encode())
            threading.Thread(target=self._copy_back, args=[upstream], daemon=True).start()
            # Frames as in RFC 6455, 5.2.
            while head := self.rfile.read(2):
                length = head[1] & 127
                extended = self.rfile.read({126: 2, 127: 8}.get(length, 0))
                mask = self.rfile.read(4)
                payload = self.rfile.read(int.from_bytes(extended, "big") if extended else length)
                if head[0] & 15 == TEXT_FRAME:
                    text = bytes(byte ^ mask[at % 4] for at, byte in enumerate(payload))
                    self.server.requests.append(Request("MESSAGE", self.path.split("?")[0], {}, text))
                upstream.sendall(head + extended + mask + payload)

    def _copy_back(self, upstream):
        with suppress(OSError):
            while data := upstream.recv(65536):
                self.connection.sendall(data)
            self.connection.shutdown(socket.SHUT_RDWR)
