"""Calls a node through the client from `openapi-python-client`. Arguments: the private URL and an API key."""

import sys

from generated import AuthenticatedClient, models
from generated.api.act import join
from generated.api.emit import emit, emit_batch
from generated.api.look import history, presence, room, rooms, sockets
from generated.api.node import cluster, executors, health, health_detailed, overview, slots
from generated.api.sessions import create_session
from generated.api.typed import quote

client = AuthenticatedClient(sys.argv[1], token=sys.argv[2], raise_on_unexpected_status=True)


def call(route, *path, **options):
    result = route.sync(*path, client=client, **options)
    assert result is not None and not isinstance(result, models.Error), (route.__name__, result)
    return result


hello = models.Emit(user="alice", event="hello", data={"id": 17})
question = models.Emit(user="alice", event="question", args=[{"id": 17}], ack=models.EmitAck(timeout_ms=60_000))
trade = models.Call(path="/api/v1/users/alice/trades/executed", data={"id": 17})
assert call(emit, body=hello).id
assert call(emit, body=question).responses == [{"id": 17}]
results = call(emit_batch, body=[hello, question, trade, models.Emit(event="no-recipient")]).results
assert [type(it) for it in results] == [models.Accepted, models.Acknowledged, models.Accepted, models.Error], results
assert call(history, "trades:alice").events[0].args == [{"id": 17}]
assert call(quote, "ACME", body=models.QuoteBody.from_dict({"price": 190.5})).id

claims = models.CreateSessionBodyClaims.from_dict({"org": "acme"})
assert call(create_session, body=models.CreateSessionBody(user_id="bob", claims=claims)).claims["org"] == "acme"
assert call(join, "a/b", body=models.Members(users=["alice"])).sockets == 1
assert call(room, "a/b").sockets[0].user_id == call(presence, "a/b").users[0].user_id == "alice"

for route in [overview, health_detailed]:
    status = call(route)
    assert status.mongodb is None and status.backends.linked == [], status
for route in [cluster, executors, health, rooms, slots, sockets]:
    call(route)
