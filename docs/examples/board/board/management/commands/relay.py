"""Sends the outbox to Tidings, in order."""

import logging
import time
from contextlib import suppress

from django.core.management import BaseCommand
from django.db import connection
from tidings import Api, ApiError

from board.models import Outbox


def send_pending(api: Api) -> None:
    # Always the lowest id that is left: a transaction can commit after one with a higher id.
    while row := Outbox.objects.order_by("id").first():
        try:
            if row.removed_user:
                api.leave(row.room, {"users": [row.removed_user]})
            else:
                api.emit({"id": str(row.key), "room": row.room, "event": row.event, "data": row.html})
        except ApiError as error:
            if error.status not in (400, 413) or row.event in ("", "changed"):
                raise
            logging.error("outbox row %s was refused, so its pages reload instead: %s", row.id, error)
            Outbox.objects.filter(id=row.id).update(event="changed", html="")
        else:
            row.delete()


class Command(BaseCommand):
    def handle(self, *args: object, **options: object) -> None:
        with suppress(KeyboardInterrupt), Api(timeout=5) as api, connection.cursor() as cursor:
            cursor.execute("SELECT pg_advisory_lock(hashtext('outbox'))")  # a second relay waits here
            cursor.execute("LISTEN outbox")
            while True:
                try:
                    send_pending(api)
                    list(connection.connection.notifies(timeout=5, stop_after=1))
                except ApiError as error:
                    logging.error("failed to send the outbox, retrying: %s", error)
                    time.sleep(1)
