"""Many clients subscribe at once, and catch up on the same history.

CPU time and peak memory count from the first subscription to the last acknowledgement. The same
process then serves a live room flat out. The clients run in one Python process, which determines
how long the catch-up takes.

On loopback, the kernel can buffer a client's whole replay, which would hide the node's queues. A
fresh node therefore repeats the catch-up with small socket buffers. Only the memory target applies
to it, because the live room's sockets have the default buffers.
"""

import asyncio
import json
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, closing
from typing import Any

from .. import load, machine
from ..figures import at
from ..load import Invalid, Options
from ..memory.client import ACK, ACK_ID, CONCURRENT_CONNECTS, CONNECT, EVENT, PING, PONG
from ..memory.net import CONNECTION_ERRORS, Connection, connect_client, connect_loopback, fetch
from ..memory.tasks import for_each
from ..memory.transports import WebSocket
from ..model import Bar, Figure, Scenario, entry
from ..servers.tidings import HEADERS, Tidings
from ..session import Session
from .fanout import as_it_goes

CLIENTS = 1000
EVENTS = 1000
MAX_GROWTH_MIB = 64
MAX_CPU_RATIO = 2
SETTLE_S = 1
TIMEOUT_S = 120
SMALL_BUFFERS = "tidings, small socket buffers"
SUBSCRIBE = EVENT + ACK_ID + b'["subscribe:history",{},{"all":true}]'


class HistoryTidings(Tidings):
    """A node with a room that serves its history, beside the live room of `fanout`."""

    config = f"""
[channels.history]
rooms = ["history"]
class = "recoverable"
history = true
max_entries = {EVENTS}
{Tidings.config}"""


def suite(session: Session) -> None:
    """Measures the node's peak memory, and its CPU time relative to live deliveries."""
    clients = CLIENTS // 10 if session.quick else CLIENTS
    growth = Figure("peak memory growth, MiB", at("growth_kib", scale=1 / 1024), 1, drawn=True)
    ratio = Figure("CPU per delivery, catch-up / live", at("ratio"))
    figures = (
        growth,
        ratio,
        Figure("CPU µs per delivery", at("cpu_us"), drawn=True),
        Figure("CPU µs per live delivery", at("live_cpu_us")),
        Figure("seconds until all have caught up", at("seconds"), 1),
    )
    bars = (
        Bar("CPU per delivery of a catch-up, to that of a live room", ratio, MAX_CPU_RATIO),
        Bar("peak memory growth during a catch-up, MiB", growth, MAX_GROWTH_MIB),
        Bar("the same with small socket buffers", growth, MAX_GROWTH_MIB, entry=SMALL_BUFFERS),
    )
    entries = (entry(HistoryTidings), entry(HistoryTidings, SMALL_BUFFERS, throttled=True))
    title = f"{clients:,} clients catch up on the same {EVENTS:,} events"
    options = as_it_goes(clients, session.seconds)
    session.measure(Scenario(title, _run, entries, figures, bars, options))


def _run(node: Tidings, options: Options) -> dict[str, Any]:
    is_throttled = options.get("throttled", False)
    connect = connect_client if is_throttled else connect_loopback
    try:
        measurement = _measure(node, options["clients"], connect)
        report = asyncio.run(asyncio.wait_for(measurement, TIMEOUT_S))
    except CONNECTION_ERRORS as error:
        raise Invalid(f"failed to catch up: {error!r}") from error
    if is_throttled:
        return report
    # The live room comes last, or the catch-up could reuse the memory that it has freed.
    live_cpu_us = load.fanout(node, options)["cpu_us_per_delivery"]
    return {**report, "live_cpu_us": live_cpu_us, "ratio": report["cpu_us"] / live_cpu_us}


async def _measure(
    node: Tidings, clients: int, connect: Callable[[str], Awaitable[Connection]]
) -> dict[str, float]:
    sockets: list[WebSocket] = []

    async def join(user: int) -> None:
        socket = WebSocket(stack.enter_context(closing(await connect(node.target))))
        await socket.open()
        await socket.send(CONNECT + json.dumps({"userId": f"user-{user}"}).encode())
        if not (reply := await _receive(socket)).startswith(CONNECT):
            raise Invalid(f"failed to connect: {reply.decode()}")
        sockets.append(socket)

    with ExitStack() as stack:
        await for_each(range(clients), CONCURRENT_CONNECTS, join)
        prefixes = await _fill_history(node)
        await asyncio.sleep(SETTLE_S)
        before_kib = machine.reset_peak_kib(node.pid)
        before_cpu_s, started = machine.cpu_seconds(node.pid), time.monotonic()
        await asyncio.gather(*(_catch_up(socket, prefixes) for socket in sockets))
        return {
            "seconds": time.monotonic() - started,
            "cpu_us": (machine.cpu_seconds(node.pid) - before_cpu_s) * 1e6 / (clients * EVENTS),
            "growth_kib": machine.memory_kib(node.pid, "VmHWM") - before_kib,
        }


async def _fill_history(node: Tidings) -> list[bytes]:
    """Emits the events of `fanout`, and returns their packets up to the offset."""
    template = load.EVENT.replace("{now}", str(time.monotonic_ns()))
    events = [template.replace("{seq}", str(number)) for number in range(EVENTS)]
    emits = ",".join(f'{{"room":"history","event":"quote","data":{data}}}' for data in events)
    body = f"[{emits}]".encode()
    response = await fetch(node.private, "POST", "/api/v1/emit/batch", HEADERS, body)
    if response.status != 202:
        raise Invalid(f"failed to emit: {response.status} {response.body.decode()}")
    return [EVENT + f'["quote",{data},"'.encode() for data in events]


async def _catch_up(socket: WebSocket, prefixes: list[bytes]) -> None:
    """Subscribes, and checks that each event arrives once and in order."""
    await socket.send(SUBSCRIBE)
    for number, prefix in enumerate(prefixes):
        if not (packet := await _receive(socket)).startswith(prefix):
            raise Invalid(f"expected event {number}, got {packet.decode()}")
    packet = await _receive(socket)
    if not packet.startswith(ACK) or b'"complete":true' not in packet:
        raise Invalid(f"expected the acknowledgement of a complete history, got {packet.decode()}")


async def _receive(socket: WebSocket) -> bytes:
    while (packet := await socket.receive()) == PING:
        await socket.send(PONG)
    return packet
