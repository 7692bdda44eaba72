"""Sends one attempt with httpx.

Its transports are used without a `Client`, which would log paths with session ids, and send the key to `HTTP_PROXY`.

Each attempt has a pool to itself. A shared pool closes connections that another thread has begun to use, and its work
grows quadratically with the number of concurrent requests.
"""

from __future__ import annotations

import asyncio
import ssl
import threading
import time
from collections import defaultdict
from collections.abc import AsyncGenerator
from contextlib import aclosing, closing, suppress
from functools import lru_cache
from socket import socket
from typing import Any

from ..diagnosis import describe_network_error
from ..failover import Failure, FailureKind
from ..sockets import shut_down
from .error import ApiError
from .outcome import Attempt, CutOff, Failed, Outcome, read_response

try:
    import httpx
except ImportError as error:
    raise ImportError("Api and AsyncApi need httpx: run `pip install httpx`, or use the extra tidings[api]") from error

MAX_CALLS = 64
"""Limits the calls of each queue that are in progress, and so the connections."""

SEND_ERRORS = (httpx.HTTPError, httpx.InvalidURL, OSError, UnicodeError)

_parse_emit_url = lru_cache(httpx.URL)
"""Parsing is a notable share of an emit's time. Other URLs rarely repeat, and can contain session ids."""


class _Tracer:
    """Shuts a pool's connection down when its request is given up. Afterwards, httpx has already closed the socket."""

    def __init__(self) -> None:
        self.origin = ""
        """The origin of the current request."""
        self._sockets: dict[str, socket] = {}

    def trace(self, event: str, details: dict[str, Any]) -> None:
        if event in ("connection.connect_tcp.complete", "connection.start_tls.complete"):
            self._sockets[self.origin] = details["return_value"].get_extra_info("socket")
        elif event == "http11.receive_response_headers.failed":
            shut_down(self._sockets.pop(self.origin, None))

    async def trace_async(self, event: str, details: dict[str, Any]) -> None:
        self.trace(event, details)


class _Pool:
    """At most one blocking connection to each node."""

    def __init__(self, tls: ssl.SSLContext) -> None:
        self._transport = httpx.HTTPTransport(verify=tls)
        self._tracer = _Tracer()

    def send(self, request: httpx.Request) -> httpx.Response:
        self._tracer.origin = _origin_of(request)
        request.extensions["trace"] = self._tracer.trace
        return self._transport.handle_request(request)

    def close(self) -> None:
        self._transport.close()


class _AsyncPool:
    """`_Pool` for asyncio."""

    def __init__(self, tls: ssl.SSLContext) -> None:
        self._transport = httpx.AsyncHTTPTransport(verify=tls)
        self._tracer = _Tracer()

    async def send(self, request: httpx.Request) -> httpx.Response:
        self._tracer.origin = _origin_of(request)
        request.extensions["trace"] = self._tracer.trace_async
        return await self._transport.handle_async_request(request)

    async def aclose(self) -> None:
        await self._transport.aclose()


def _origin_of(request: httpx.Request) -> str:
    return f"{request.url.scheme}://{request.url.netloc.decode()}"


class Transport:
    """The blocking connections of one process."""

    def __init__(self, key: str, tls: ssl.SSLContext) -> None:
        self._key = key
        self._tls = tls
        self._idle = [_Pool(tls)]
        self._turns: dict[str, threading.Semaphore] = {}

    def turns(self, queue: str) -> threading.Semaphore:
        return self._turns.get(queue) or self._turns.setdefault(queue, threading.Semaphore(MAX_CALLS))

    def send(self, attempt: Attempt) -> Outcome | CutOff:
        exchange = _Exchange(attempt, self._key)
        idle = self._idle
        try:
            pool = idle.pop()
        except IndexError:
            pool = _Pool(self._tls)
        try:
            with closing(pool.send(exchange.build_request())) as response:
                for chunk in response.iter_bytes():
                    exchange.add_chunk(chunk)
            if _is_closing(response):
                self.close()
        except SEND_ERRORS as error:
            return exchange.fail(error)
        finally:
            if idle is self._idle and len(idle) < MAX_CALLS:
                idle.append(pool)
            else:
                pool.close()
        return exchange.complete(response)

    def close(self) -> None:
        """Closes the idle connections now, and the others when their requests end."""
        idle, self._idle = self._idle, []
        with suppress(IndexError):
            while True:
                idle.pop().close()


class AsyncTransport:
    """The connections of one process under asyncio. Each belongs to the event loop that opened it."""

    def __init__(self, key: str, tls: ssl.SSLContext) -> None:
        self._key = key
        self._tls = tls
        self._holders: dict[asyncio.AbstractEventLoop, tuple[_IdlePools, AsyncGenerator[None, None]]] = {}
        self._turns: dict[asyncio.AbstractEventLoop, dict[str, asyncio.Semaphore]] = {}

    def turns(self, queue: str) -> asyncio.Semaphore:
        loop = asyncio.get_running_loop()
        if loop not in self._turns:
            _forget_closed_loops(self._turns)
            self._turns[loop] = defaultdict(lambda: asyncio.Semaphore(MAX_CALLS))
        return self._turns[loop][queue]

    async def send(self, attempt: Attempt) -> Outcome | CutOff:
        exchange = _Exchange(attempt, self._key)
        idle = await self._idle_pools()
        pool = idle.pools.pop() if idle.pools else _AsyncPool(self._tls)
        try:
            async with aclosing(await pool.send(exchange.build_request())) as response:
                async for chunk in response.aiter_bytes():
                    exchange.add_chunk(chunk)
            if _is_closing(response):
                await self.aclose()
        except SEND_ERRORS as error:
            return exchange.fail(error)
        except asyncio.CancelledError:
            # httpx can be left with a connection that stays busy for good.
            await pool.aclose()
            raise
        finally:
            if not idle.is_closed and len(idle.pools) < MAX_CALLS:
                idle.pools.append(pool)
            else:
                await pool.aclose()
        return exchange.complete(response)

    async def aclose(self) -> None:
        """Closes this loop's idle connections now, and the others when their requests end."""
        idle, holder = self._holders.pop(asyncio.get_running_loop(), (None, None))
        if idle and holder and not idle.is_closed:
            await holder.aclose()

    async def _idle_pools(self) -> _IdlePools:
        loop = asyncio.get_running_loop()
        # A loop can run again after `shutdown_asyncgens` has closed its pools.
        if loop not in self._holders or self._holders[loop][0].is_closed:
            _forget_closed_loops(self._holders)
            idle = _IdlePools()
            holder = idle.hold()
            self._holders[loop] = idle, holder
            await anext(holder)
        return self._holders[loop][0]


class _IdlePools:
    """The idle pools of one event loop."""

    def __init__(self) -> None:
        self.pools: list[_AsyncPool] = []
        self.is_closed = False

    async def hold(self) -> AsyncGenerator[None, None]:
        """Yields once. asyncio closes a generator, and so the pools, when it is discarded or its loop ends."""
        try:
            yield
        finally:
            self.is_closed = True
            while self.pools:
                await self.pools.pop().aclose()


def _forget_closed_loops(by_loop: dict[asyncio.AbstractEventLoop, Any]) -> None:
    for loop in list(by_loop):
        if loop.is_closed():
            by_loop.pop(loop, None)


def _is_closing(response: httpx.Response) -> bool:
    """Returns whether the node may want its clients elsewhere. A balancer keeps the other connections there too."""
    return bool(response.headers.get("Connection", "").lower() == "close")


class _Exchange:
    """One request and its response."""

    def __init__(self, attempt: Attempt, key: str) -> None:
        self._attempt = attempt
        self._key = key
        self._deadline = time.monotonic() + attempt.timeout
        self._chunks: list[bytes] = []

    def build_request(self) -> httpx.Request:
        attempt = self._attempt
        url = f"{attempt.address}/api/v1{attempt.request.path}"
        return httpx.Request(
            attempt.request.method,
            _parse_emit_url(url) if attempt.request.path.startswith("/emit") else url,
            headers={
                "Authorization": f"Bearer {self._key}".strip(),
                "Content-Type": "application/json",
                "Tidings-Cancel-On-Close": "true",
            },
            content=attempt.request.body,
            extensions={"timeout": httpx.Timeout(attempt.timeout, connect=attempt.connect_timeout).as_dict()},
        )

    def add_chunk(self, chunk: bytes) -> None:
        # httpx limits each read, but not their sum.
        if self._chunks and time.monotonic() > self._deadline:
            raise httpx.ReadTimeout("the response is too slow")
        self._chunks.append(chunk)

    def complete(self, response: httpx.Response) -> Outcome | CutOff:
        retry_after = response.headers.get("Retry-After", "")
        outcome = read_response(self._attempt, self._key, response.status_code, retry_after, b"".join(self._chunks))
        return CutOff(outcome) if isinstance(outcome, dict) and "Tidings-Cut-Off" in response.headers else outcome

    def fail(self, error: Exception) -> Failed:
        if isinstance(error, httpx.InvalidURL):
            return Failed(ApiError("invalid_params", str(error)))
        is_timeout = isinstance(error, httpx.TimeoutException)
        # A host name that cannot be encoded raises `UnicodeError`.
        is_unsent = isinstance(error, (httpx.ConnectError, httpx.ConnectTimeout, UnicodeError))
        kind: FailureKind = "connection_failed" if is_unsent else "no_response"
        reason = "the node did not respond in time" if is_timeout else describe_network_error(error)
        message = f"{self._attempt.address}: {reason}"
        return Failed(ApiError(kind, message, maybe_applied=not is_unsent), Failure(kind, is_timeout))
