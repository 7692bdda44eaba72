"""JSON encoding of events, including the values that database rows have."""

from __future__ import annotations

import contextlib
import datetime
import json
import math
from collections.abc import Callable
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

Encoder = Callable[[Any], Any] | type[json.JSONEncoder]
"""Converts a value that JSON lacks, or raises `TypeError` to leave it to the built-in conversions."""


class Serializer:
    """Encodes values with the application's encoder, and then with the built-in conversions."""

    def __init__(self, encoder: Encoder | None) -> None:
        self._encoder: Callable[..., Any] | None = encoder
        if isinstance(encoder, type) and issubclass(encoder, json.JSONEncoder):
            self._encoder = encoder().default

    def dumps(self, value: object) -> str:
        """Returns the JSON text. Raises for a cycle, or for a value without a conversion."""
        try:
            return json.dumps(value, allow_nan=False)
        except (TypeError, ValueError):
            return json.dumps(self._normalize(value))

    def _normalize(self, value: object) -> object:
        # The `default` hook of `json.dumps` would see neither keys nor NaN.
        if value is None or isinstance(value, (str, int)):
            return value
        if isinstance(value, float):
            return value if math.isfinite(value) else None
        if isinstance(value, dict):
            return {self._normalize(key): self._normalize(item) for key, item in value.items()}
        if isinstance(value, (list, tuple)):
            return [self._normalize(item) for item in value]
        return self._normalize(self._convert(value))

    def _convert(self, value: object) -> object:
        if self._encoder is not None:
            with contextlib.suppress(TypeError):
                return self._encoder(value)
        if isinstance(value, (datetime.date, datetime.time)):
            return value.isoformat()
        if isinstance(value, (Decimal, UUID)):
            return str(value)
        if isinstance(value, Enum):
            return value.value
        raise TypeError(f"cannot encode a value of type {type(value).__name__}; pass an encoder to the constructor")
