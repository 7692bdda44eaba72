"""The operations of each row. Only the size differs between a row's two runs."""

from collections.abc import AsyncIterator

from ..memory.backend import random_text
from .driver import Driver
from .meter import DISTANT_REPEATS, Operation

# Repetitions of operations for one client, and of those that may involve all clients.
MANY, FEW = 100, 10
# One for each repetition, so that no user reaches a rate limit.
USERS = range(MANY + DISTANT_REPEATS)
# Each join adds a room to every client, which makes later operations more expensive.
MOVES = 3
MAX_TARGETS = 1000
STORED_EVENT_BYTES = 5000
STORED_ROOMS = 500
STORED_BATCH_EVENTS = 50
REPLICAS = 2
ERASURE_S = 5


async def rooms_per_client(driver: Driver, size: int) -> AsyncIterator[Operation]:
    """Gives each client `size` recoverable rooms, each of which has an event."""
    rooms = [[f"chat:{user}-{it}" for it in range(size)] for user in USERS]
    await driver.connect(range(2 * len(USERS)))
    for own in rooms:
        await driver.emit_batch(own)
    yield Operation(
        "subscribe to all", lambda n: driver.subscribe(len(USERS) + n, rooms[n]), MANY, grows=True
    )
    yield Operation(
        "catch up on all",
        lambda n: driver.subscribe(n, rooms[n], {"last": 1}),
        MANY,
        grows=True,
        deliveries=size,
    )
    yield Operation("emit to one", lambda n: driver.emit({"room": rooms[n][0]}), MANY, deliveries=2)
    yield Operation("recover", driver.recover, MANY, grows=True)
    yield Operation("unsubscribe from one", lambda n: driver.unsubscribe(n, rooms[n][0]), MANY)
    yield Operation("subscribe to one", lambda n: driver.subscribe(n, [f"chat:{n}"]), MANY)


async def targets_per_command(driver: Driver, size: int) -> AsyncIterator[Operation]:
    """Addresses `size` of the clients, each of which has a room of every class."""
    await driver.connect(range(MAX_TARGETS), "news:{}", "chat:{}", "price:{}")

    def names(prefix: str) -> list[str]:
        return [f"{prefix}{it}" for it in range(size)]

    def emit(title: str, target: dict[str, object], events: int | None) -> Operation:
        return Operation(title, lambda _: driver.emit(target), FEW, grows=True, deliveries=events)

    def move(verb: str) -> Operation:
        return Operation(
            f"users {verb} a room",
            lambda n: driver.call("POST", f"/rooms/chat:all-{n}/{verb}", {"users": names("user-")}),
            MOVES,
            grows=True,
        )

    rooms, excluded = names("chat:"), names("user:user-")[::10]
    yield emit("emit to users", {"users": names("user-")}, size)
    yield emit("emit to live rooms", {"rooms": names("news:")}, size)
    yield emit("emit to recoverable rooms", {"rooms": rooms}, size)
    yield Operation(
        "recoverable batch", lambda _: driver.emit_batch(rooms), FEW, grows=True, deliveries=size
    )
    yield move("join")
    yield move("leave")
    yield emit(
        "recoverable emit that excludes a tenth",
        {"rooms": rooms, "except": excluded},
        size - len(excluded),
    )
    yield emit("emit to conflated rooms", {"rooms": names("price:")}, None)


async def members_per_room(driver: Driver, size: int) -> AsyncIterator[Operation]:
    """Fills one recoverable room with `size` members."""
    room = "chat:all"
    await driver.connect(range(len(USERS), len(USERS) + size), room)
    await driver.connect(USERS)

    def query(title: str, path: str, repeats: int) -> Operation:
        return Operation(title, lambda _: driver.call("GET", path), repeats)

    yield Operation("emit", lambda _: driver.emit({"room": room}), FEW, grows=True, deliveries=size)
    yield Operation("subscribe", lambda n: driver.subscribe(n, [room]), MANY)
    yield Operation("recover", driver.recover, MANY)
    yield Operation(
        "remove a user",
        lambda n: driver.call("POST", f"/rooms/{room}/leave", {"users": [f"user-{n}"]}),
        MANY,
    )
    yield query("look up a user", "/users/user-0", MANY)
    yield query("page of 10 sockets", f"/rooms/{room}?limit=10", FEW)
    yield query("presence page of 10 users", f"/rooms/{room}/presence?limit=10", FEW)


async def stored_bytes(driver: Driver, size: int) -> AsyncIterator[Operation]:
    """Stores `size` KiB on each node, in rooms that the operations do not use."""
    events = size * 1024 * driver.cluster.count // REPLICAS // STORED_EVENT_BYTES
    rooms = [f"chat:other-{it % STORED_ROOMS}" for it in range(events)]
    for first in range(0, events, STORED_BATCH_EVENTS):
        batch = rooms[first : first + STORED_BATCH_EVENTS]
        await driver.emit_batch(batch, data=random_text(STORED_EVENT_BYTES))
    await driver.connect(USERS, "chat:{}")

    async def call_history(method: str, user: int) -> None:
        await driver.call(method, f"/rooms/chat:{user}/history")

    yield Operation("emit", lambda n: driver.emit({"room": f"chat:{n}"}), MANY, deliveries=1)
    yield Operation("recover", driver.recover, MANY)
    yield Operation("read a small room", lambda n: call_history("GET", n), MANY)
    yield Operation(
        "delete a small room", lambda n: call_history("DELETE", n), FEW, settle_s=ERASURE_S
    )
