"""One sender's mix of live emits, recoverable emits and leaves, timed until the client sees each."""

import asyncio
import gc
import json
import math
import time
from collections.abc import Sequence
from contextlib import suppress
from statistics import median
from typing import Any

from ..memory.client import EVENT, EVENT_NAME, PING, PONG, Client
from ..memory.net import CONNECTION_ERRORS, connect_loopback
from ..memory.tasks import for_each, wait_until
from ..memory.transports import WebSocket
from ..servers.emulated import CommandCluster
from .audience import CONCURRENT_CONNECTS
from .senders import Command, Kind, Sender

RATE = 2000
USERS = 600
# A user's commands are ten round trips apart, so none has to wait for the one before.
COMMANDS = USERS * len(Kind) * CommandCluster.seats
TICK_S = 0.005
CONNECT_TIMEOUT_S = 30
SETTLE_S = 0.5
DELIVERY_TIMEOUT_S = 3


class Effects:
    """When the clients have seen the effect of each command."""

    def __init__(self, commands: Sequence[Command]):
        self.seen_at: dict[int, float] = {}
        self.repeated = 0
        self._leaves = {it.room: it.number for it in commands if it.kind is Kind.LEAVE}

    async def listen(self, socket: WebSocket) -> None:
        """Records a client's events. If it is disconnected, the remaining ones count as missing."""
        with suppress(*CONNECTION_ERRORS):
            while True:
                packet = await socket.receive()
                if packet == PING:
                    await socket.send(PONG)
                elif packet.startswith(EVENT):
                    name, data, *_ = json.loads(packet[len(EVENT) :].decode())
                    if name == EVENT_NAME:
                        self._record(data)
                    elif name == "rooms:lost":
                        for room in data["rooms"]:
                            self._record(self._leaves[room])

    def _record(self, number: int) -> None:
        self.repeated += number in self.seen_at
        self.seen_at.setdefault(number, time.monotonic())


async def measure(cluster: CommandCluster, sender: type[Sender]) -> dict[str, Any]:
    commands = [_plan(number, cluster.count) for number in range(COMMANDS)]
    effects = Effects(commands)
    clients = [await connect_loopback(cluster.address_for(user)) for user in range(USERS)]
    listeners = []

    async def subscribe(user: int) -> None:
        client, socket = Client(user), WebSocket(clients[user])
        await client.connect(socket)
        await client.subscribe()
        listeners.append(asyncio.create_task(effects.listen(socket)))

    backend = sender(cluster, commands, clients)
    async with asyncio.timeout(CONNECT_TIMEOUT_S):
        await for_each(range(USERS), CONCURRENT_CONNECTS, subscribe)
        await backend.open()
    await asyncio.sleep(SETTLE_S)
    gc.disable()
    try:
        started_at, cpu_s = time.monotonic(), time.process_time()
        lags = await offer(backend, commands, started_at, RATE)
        load_cores = (time.process_time() - cpu_s) / (time.monotonic() - started_at)
        with suppress(TimeoutError):
            async with asyncio.timeout(DELIVERY_TIMEOUT_S):
                await wait_until(lambda: len(effects.seen_at) == COMMANDS)
    finally:
        gc.enable()
    report = _summarize(commands, effects, started_at, cluster.rtt_ms / 1000)
    return {**report, "load_cores": load_cores, "lag_ms": _p99(lags) * 1000}


def _plan(number: int, nodes: int) -> Command:
    """Rotates the kinds, so that every node and every user gets the same share of each."""
    turn, user = divmod(number, USERS)
    kind = list(Kind)[(turn + user // nodes) % len(Kind)]
    prefix = {Kind.LIVE: "user", Kind.RECOVERABLE: "own", Kind.LEAVE: f"seat{turn // len(Kind)}"}
    return Command(number, kind, user, f"{prefix[kind]}:user-{user}")


async def offer(
    sender: Sender, commands: Sequence[Command], started_at: float, rate: int
) -> list[float]:
    """Sends the commands on schedule, whatever the responses. Returns how late each was sent."""
    lags: list[float] = []
    while len(lags) < len(commands):
        await asyncio.sleep(TICK_S)
        elapsed = time.monotonic() - started_at
        due = commands[len(lags) : int(elapsed * rate) + 1]
        sender.send(due)
        lags += (elapsed - it.number / rate for it in due)
    return lags


def _summarize(
    commands: Sequence[Command], effects: Effects, started_at: float, rtt_s: float
) -> dict[str, Any]:
    """A missing effect counts as seen now, so its latency is a lower bound."""
    now = time.monotonic()
    round_trips = [
        (effects.seen_at.get(it.number, now) - started_at - it.number / RATE) / rtt_s
        for it in commands
    ]
    # The first second fills the pipeline.
    since, until = started_at + 1, started_at + len(commands) / RATE
    return {
        "rate": sum(since <= at < until for at in effects.seen_at.values()) / (until - since),
        "p50": median(round_trips),
        "p99": _p99(round_trips),
        "p99_by_kind": {
            kind.value: _p99([round_trips[it.number] for it in commands if it.kind is kind])
            for kind in Kind
        },
        "faults": len(commands) - len(effects.seen_at) + effects.repeated,
    }


def _p99(values: Sequence[float]) -> float:
    return sorted(values)[math.ceil(0.99 * len(values)) - 1]
