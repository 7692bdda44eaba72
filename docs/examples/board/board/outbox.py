"""Queues calls to Tidings in the caller's transaction. The relay makes them after the commit."""

from django.db import connection

from .models import Outbox

# Far below the node's limits.api_body. A larger request can fail as if the node were down.
MAX_HTML_CHARS = 50_000


def emit(room: str, event: str, html: str = "") -> None:
    if len(html) > MAX_HTML_CHARS:
        event, html = "changed", ""
    enqueue(room=room, event=event, html=html)


def leave(room: str, user_id: int) -> None:
    enqueue(room=room, removed_user=str(user_id))


def enqueue(**fields: str) -> None:
    if not connection.in_atomic_block:
        raise RuntimeError("write to the outbox in the same transaction as the change")
    Outbox.objects.create(**fields)
    with connection.cursor() as cursor:
        cursor.execute("NOTIFY outbox")  # delivered at the commit
