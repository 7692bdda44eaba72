"""The rooms and emits of a chat. Every server gets the same ones."""

import json
import math
import random
from dataclasses import dataclass

from ..memory.backend import random_text

SEED = 1
SMALL_ROOM_MEMBERS = 10
LARGE_ROOMS_PER_USER, LARGE_ROOM_MEMBERS = 2, 200
MENTION_SHARE = 0.1
TEXT_BYTES = 100
USERS = 3000
# The large rooms and the inbox.
MIN_ROOMS_PER_USER = LARGE_ROOMS_PER_USER + 1


@dataclass(frozen=True)
class Shape:
    """The size of a chat."""

    users: int = USERS
    # The default of `limits.subscriptions_per_user`.
    rooms_per_user: int = 50
    # A factor for the rates of emits and reconnects.
    load: float = 1

    def __str__(self) -> str:
        load = "" if self.load == 1 else f", at {self.load:g} times the load"
        return f"{self.users:,} users in {self.rooms_per_user} rooms each{load}"


@dataclass(slots=True)
class Emit:
    """A message or a typing event, and the outcome of its request."""

    number: int
    room: int
    sender: int
    is_message: bool
    # The user whose inbox also gets the message.
    mentioned: int | None = None
    due_at: float = 0
    sent_at: float = math.inf
    accepted_at: float = math.inf

    @property
    def is_accepted(self) -> bool:
        return self.accepted_at < math.inf

    def encode(self) -> tuple[bytes, bytes]:
        """Returns the request's body, and the packet that clients must get, up to its offset."""
        room, sender = f"chat:r{self.room}", f"user-{self.sender}"
        event, rooms = "message" if self.is_message else "typing", [room]
        data = {"seq": self.number, "room": room, "from": sender}
        body: dict[str, object] = {"rooms": rooms, "except": f"user:{sender}"}
        if self.is_message:
            data["text"] = random_text(TEXT_BYTES)
        else:
            body["volatile"] = True
        if self.mentioned is not None:
            rooms.append(f"chat:{_inbox_id(self.mentioned)}")
        return _json(body | {"event": event, "data": data}), b"42" + _json([event, data])[:-1]


class Workload:
    """Assigns users to random rooms, and draws their emits."""

    def __init__(self, shape: Shape):
        self._random = random.Random(SEED)
        self._members: list[list[int]] = []
        self._rooms: list[list[int]] = [[] for _ in range(shape.users)]
        for _ in range(shape.rooms_per_user - MIN_ROOMS_PER_USER):
            self._split_into_rooms(SMALL_ROOM_MEMBERS)
        for _ in range(LARGE_ROOMS_PER_USER):
            self._split_into_rooms(LARGE_ROOM_MEMBERS)

    def room_ids(self, user: int) -> list[str]:
        """Returns the ids with which a user subscribes to the channel `chat`."""
        return [_inbox_id(user), *(f"r{room}" for room in self._rooms[user])]

    def draw_emit(self, number: int) -> Emit:
        """Returns a random user's emit to one of their rooms. Every other one is a message."""
        everyone = range(len(self._rooms))
        sender = self._random.choice(everyone)
        emit = Emit(number, self._random.choice(self._rooms[sender]), sender, number % 2 == 0)
        if emit.is_message and self._random.random() < MENTION_SHARE:
            # A member is in both rooms, and must get the message once.
            is_member = self._random.random() < 0.5
            candidates = self._members[emit.room] if is_member else everyone
            emit.mentioned = self._random.choice(candidates)
        return emit

    def recipients(self, emit: Emit) -> set[int]:
        mentioned = [] if emit.mentioned is None else [emit.mentioned]
        return {*self._members[emit.room], *mentioned} - {emit.sender}

    def _split_into_rooms(self, size: int) -> None:
        users = self._random.sample(range(len(self._rooms)), len(self._rooms))
        for first in range(0, len(users), size):
            members = users[first : first + size]
            for user in members:
                self._rooms[user].append(len(self._members))
            self._members.append(members)


def _inbox_id(user: int) -> str:
    return f"inbox-{user}"


def _json(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()
