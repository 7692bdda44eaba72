"""Requests and responses of the HTTP API. A test compares them with the node's OpenAPI description."""

from collections.abc import Mapping, Sequence
from typing import Any, Literal, TypedDict

_Exclusions = TypedDict("_Exclusions", {"except": str | Sequence[str]}, total=False)


class _EmitOptions(_Exclusions, total=False):
    room: str
    rooms: Sequence[str]
    user: str
    users: Sequence[str]
    broadcast: Literal[True]
    namespace: str
    application: str
    data: Any
    args: Sequence[Any]
    volatile: bool
    id: str | None


class Emit(_EmitOptions):
    """Needs exactly one of `room`, `rooms`, `user`, `users` and `broadcast`."""

    event: str


class Ack(TypedDict):
    timeoutMs: int


class EmitWithAck(Emit):
    """Waits for the clients' acknowledgements. Such an emit is neither stored nor resent."""

    ack: Ack


class _TradingOptions(TypedDict, total=False):
    data: Any
    application: str
    id: str


class TradingEmit(_TradingOptions):
    """A call to a trading route, in place of an emit."""

    path: str


AnyEmit = Emit | EmitWithAck | TradingEmit


class _Stored(TypedDict, total=False):
    offset: str
    copies: int
    kept: bool
    """For recoverable rooms: whether the delivery guarantee covers the event."""


class Accepted(_Stored):
    id: str


class _ClusterResponse(TypedDict, total=False):
    unreachable: list[str]
    """The nodes that did not respond, if any."""


class Acknowledged(_ClusterResponse):
    responses: list[Any]
    missing: list[str]


class BatchResponse(TypedDict):
    results: list[Accepted | Acknowledged]


class _SessionOptions(TypedDict, total=False):
    ttl: int
    sessionID: str
    claims: Mapping[str, Any]


class NewSession(_SessionOptions):
    userId: str


class _Claims(TypedDict, total=False):
    claims: dict[str, Any]


class Session(_Claims, _ClusterResponse):
    """Has `unreachable` if other nodes have not confirmed the session, as at a node without a quorum."""

    sessionID: str
    userId: str
    expires: str


class Members(TypedDict, total=False):
    """Selects the sockets that match any of `users`, `sockets` and `rooms`."""

    users: Sequence[str]
    sockets: Sequence[str]
    rooms: Sequence[str]
    namespace: str
    application: str


class Disconnect(TypedDict, total=False):
    close: bool


class LoggedOut(TypedDict, total=False):
    warning: str
    """Present if sessions in MongoDB may stay valid. Only your application can destroy them."""


class Affected(TypedDict):
    sockets: int


class OccupiedRoomsQuery(TypedDict, total=False):
    limit: int
    after: str | None


class OccupiedRooms(TypedDict):
    rooms: list[str]
    next: str | None


class PageQuery(OccupiedRoomsQuery, total=False):
    namespace: str


class _PresenceState(TypedDict, total=False):
    state: Any
    """The connection's presence state in the room. Untrusted input."""


class Connection(_PresenceState):
    id: str
    node: str
    transport: str
    since: str | None


class PresentUser(TypedDict):
    userId: str
    connections: list[Connection]


class Presence(_ClusterResponse):
    room: str
    namespace: str
    count: int
    users: list[PresentUser]
    next: str | None


class HistoryQuery(PageQuery, total=False):
    order: Literal["oldest", "newest"]


StoredEvent = TypedDict(
    "StoredEvent", {"offset": str, "id": str, "at": int, "event": str, "args": list[Any], "except": list[str]}
)


class History(_ClusterResponse):
    room: str
    namespace: str
    events: list[StoredEvent]
    next: str | None
    upTo: str
    trimmed: bool
    complete: bool


class DeleteHistoryQuery(TypedDict, total=False):
    namespace: str
    upTo: str


class DeletedHistory(_ClusterResponse):
    room: str
    namespace: str
    upTo: str
