"""The Python backend of `recipients.test.mjs`."""

import json
import math
from datetime import datetime, timezone
from decimal import Decimal
from uuid import UUID

from tidings import Dropped, Emitter


class FloatEncoder(json.JSONEncoder):
    """Sends decimals as numbers."""

    def default(self, o: object) -> object:
        """Converts a decimal, and rejects anything else."""
        return float(o) if isinstance(o, Decimal) else super().default(o)


ID = UUID(int=1)
PRICE = Decimal("1.50")

dropped: list[Dropped] = []
tidings = Emitter(on_dropped=dropped.append)
for empty in (tidings.to([]), tidings.to(iter(())), tidings.user(set()), tidings.to([]).except_("a").of("/")):
    empty.emit("note", "leak")
tidings.user([7, 8]).emit("note", "pair")
tidings.to([]).user(9).emit("note", [datetime(2026, 1, 2, tzinfo=timezone.utc), PRICE, {ID: ID}, math.nan])
tidings.emit("unknown type", object())
tidings.flush()

for custom in (Emitter(encoder=FloatEncoder), Emitter(encoder=FloatEncoder().default)):
    custom.user(9).emit("note", [PRICE, ID])
    custom.flush()

Emitter(encoder=lambda value: value.missing, on_dropped=dropped.append).emit("broken encoder", ID)
assert [it.event for it in dropped] == ["unknown type", "broken encoder"], dropped
