"""All users of a chat and their backend, on any cluster."""

import asyncio
import gc
import json
import random
import re
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from itertools import chain
from typing import Any
from urllib.parse import urlsplit

from ..load import Invalid
from ..memory.net import CONNECTION_ERRORS, Pool
from ..memory.tasks import for_each, wait_until
from ..network.audience import CONCURRENT_CONNECTS, DELIVERY_TIMEOUT_S
from ..network.backend import REQUEST_TIMEOUT_S
from ..servers.base import Server
from ..servers.tidings import HEADERS
from .audit import FAULTS, count_faults, count_reconnect_repeats
from .user import User
from .workload import SEED, USERS, Emit, Shape, Workload

# For `USERS` users. Half are messages, and half are typing events.
EMITS_PER_S = 400
RECONNECT_SHARE_PER_S = 0.01
CONNECT_TIMEOUT_S = 120
AUDIT_INTERVAL_S = 1
EVENT_NUMBER = re.compile(rb'42\["\w+",\{"seq":(\d+)')


@dataclass
class Sample:
    """Observations of one interval."""

    deliveries: int = 0
    messages: int = 0
    message_bytes: int = 0
    # Only of messages that were due while their recipient was connected.
    latencies_s: list[float] = field(default_factory=list)
    # For each emit, the time by which the load generator sent it late.
    lags_s: list[float] = field(default_factory=list)


class Traffic:
    """Clients on all `nodes`, and a backend that sends one request per emit to `api_nodes`."""

    def __init__(self, shape: Shape, nodes: Sequence[Server], api_nodes: Sequence[Server]):
        self._workload = Workload(shape)
        numbers = range(shape.users)
        self.users = [User(it, self._workload.room_ids(it), self._record) for it in numbers]
        # The caller may change it while the chat runs.
        self.load = shape.load
        # The nodes to which a load balancer would send new connections.
        self.addresses = [node.target for node in nodes]
        self.emits: list[Emit] = []
        self.sample = Sample()
        # The start of each emit's packet.
        self._packets: list[bytes] = []
        self._pools = [Pool(urlsplit(node.emit_url).netloc) for node in api_nodes]
        self._path = urlsplit(api_nodes[0].emit_url).path
        self._in_flight = self._rejected = 0
        self._tasks: set[asyncio.Task[None]] = set()

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Connects all users if need be, and emits and drops connections until the block ends."""
        if self.count_offline():
            await self.connect()
        emitting = self._spawn(self._emit_forever())
        self._dropping = self._spawn(self._drop_forever())
        # A collection would pause all clients, and so set the p99.
        gc.disable()
        try:
            yield
        finally:
            gc.enable()
            emitting.cancel()
            self.stop_dropping()

    async def observe(self, seconds: float) -> Sample:
        sample = self.sample = Sample()
        await asyncio.sleep(seconds)
        self.sample = Sample()
        return sample

    def count_failures(self) -> int:
        """Counts the rejected emits and the failed recoveries so far."""
        return self._rejected + sum(it.failed_recoveries for it in self.users)

    def stop_dropping(self) -> None:
        self._dropping.cancel()

    def count_offline(self) -> int:
        return sum(not user.ready.is_set() for user in self.users)

    def mean_offset_length(self) -> float:
        lengths = [len(it.client.offset) for it in self.users if it.client.has_offset]
        return sum(lengths) / max(len(lengths), 1)

    async def audit(self) -> dict[str, Any]:
        """Waits for the last responses, reconnects and deliveries, and checks the whole run.

        Yields often, so that clients keep answering pings while a long run is checked.
        """
        await wait_until(lambda: not self._in_flight)
        for task in self._tasks:
            if task.done() and not task.cancelled():
                task.result()
        addressed = await self._group_by_recipient()
        deadline = time.monotonic() + DELIVERY_TIMEOUT_S
        while True:
            await asyncio.sleep(AUDIT_INTERVAL_S)
            faults, reconnect_repeats = Counter[str](), 0
            for user, emits in zip(self.users, addressed, strict=True):
                faults += count_faults(
                    user.number, user.received, emits, user.subscribed_at, user.past_subscriptions
                )
                reconnect_repeats += count_reconnect_repeats(user.received, emits)
                await asyncio.sleep(0)
            if not (faults["lost"] or self.count_offline()) or time.monotonic() > deadline:
                break
        return {
            "faults": faults.total(),
            **{name: faults[name] for name in FAULTS},
            "reconnect_repeats": reconnect_repeats,
            "typing_share": self._typing_share(addressed),
            "offset_length": self.mean_offset_length(),
            "rejected": self._rejected,
            "recoveries": sum(len(it.recovery_seconds) for it in self.users),
            "failed_recoveries": sum(it.failed_recoveries for it in self.users),
            "offline": self.count_offline(),
            "connect_errors": self._common_errors(),
        }

    async def connect(self) -> None:
        async def start(user: User) -> None:
            self._spawn(user.run(self.addresses))
            await user.ready.wait()

        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                await for_each(self.users, CONCURRENT_CONNECTS, start)
        except TimeoutError as error:
            offline, errors = self.count_offline(), self._common_errors()
            raise Invalid(f"{offline} clients failed to subscribe: {errors}") from error

    async def _emit_forever(self) -> None:
        async for due_at in _schedule(lambda: self.load * EMITS_PER_S * len(self.users) / USERS):
            emit = self._workload.draw_emit(len(self.emits))
            emit.due_at = due_at
            body, packet = emit.encode()
            self.emits.append(emit)
            self._packets.append(packet)
            self._in_flight += 1
            self._spawn(self._post(emit, body))

    async def _post(self, emit: Emit, body: bytes) -> None:
        # Socket.IO orders a room's events only if they enter at one node.
        pool = self._pools[emit.room % len(self._pools)]
        try:
            with suppress(*CONNECTION_ERRORS):
                async with asyncio.timeout(REQUEST_TIMEOUT_S):
                    connection = await pool.take()
                    emit.sent_at = time.monotonic()
                    self.sample.lags_s.append(emit.sent_at - emit.due_at)
                    response = await pool.request(connection, "POST", self._path, HEADERS, body)
                if response.status == 202 and json.loads(response.body).get("kept", True):
                    emit.accepted_at = time.monotonic()
                elif response.status not in (202, 503):
                    raise Invalid(f"failed to emit: {response.status} {response.body.decode()}")
        finally:
            self._in_flight -= 1
            self._rejected += not emit.is_accepted

    async def _drop_forever(self) -> None:
        choices = random.Random(SEED)
        async for _ in _schedule(lambda: self.load * RECONNECT_SHARE_PER_S * len(self.users)):
            first = choices.randrange(len(self.users))
            for user in (self.users[first - it] for it in range(len(self.users))):
                # Socket.IO cannot recover a client that has not had a message yet.
                if user.ready.is_set() and user.client.has_offset:
                    user.drop()
                    break

    def _record(self, user: User, packet: bytes) -> None:
        if not (match := EVENT_NUMBER.match(packet)):
            return
        number = int(match[1])
        if number >= len(self.emits) or not packet.startswith(self._packets[number]):
            # No emit has a negative number, so the audit counts it as unexpected.
            user.received[-1].append(~number)
            return
        emit, sample = self.emits[number], self.sample
        # Sharing the emit's integer saves 32 bytes per delivery.
        user.received[-1].append(emit.number)
        sample.deliveries += 1
        if emit.is_message:
            sample.messages += 1
            sample.message_bytes += len(packet)
            if emit.due_at > user.ready_at:
                sample.latencies_s.append(time.monotonic() - emit.due_at)

    async def _group_by_recipient(self) -> list[dict[int, Emit]]:
        addressed: list[dict[int, Emit]] = [{} for _ in self.users]
        for emit in self.emits:
            for user in self._workload.recipients(emit):
                addressed[user][emit.number] = emit
            if emit.number % EMITS_PER_S == 0:
                await asyncio.sleep(0)
        return addressed

    def _typing_share(self, addressed: Sequence[dict[int, Emit]]) -> float:
        """Returns the share of the typing events that reached their recipients."""
        sent = arrived = 0
        for user, emits in zip(self.users, addressed, strict=True):
            typing = {number for number, emit in emits.items() if not emit.is_message}
            sent += len(typing)
            arrived += len(typing.intersection(chain.from_iterable(user.received)))
        return arrived / sent

    def _common_errors(self) -> dict[str, int]:
        return dict(Counter(error for it in self.users for error in it.errors).most_common(3))

    def _spawn(self, work: Coroutine[None, None, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._forget_unless_failed)
        return task

    def _forget_unless_failed(self, task: asyncio.Task[None]) -> None:
        if task.cancelled() or not task.exception():
            self._tasks.remove(task)


def quantiles_us(seconds: Sequence[float]) -> dict[str, float]:
    ordered, shares = sorted(seconds), {"p50": 0.5, "p99": 0.99}
    return {name: ordered[int(it * len(ordered))] * 1e6 for name, it in shares.items() if ordered}


async def _schedule(per_s: Callable[[], float]) -> AsyncIterator[float]:
    """Yields evenly spaced times as they come due, and skips none."""
    due_at = time.monotonic()
    while True:
        if (delay := due_at - time.monotonic()) > 0:
            await asyncio.sleep(delay)
        yield due_at
        due_at += 1 / per_s()
