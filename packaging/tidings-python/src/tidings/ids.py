"""Tells an id from a value that stands in for a missing one. The npm package does so in `ids.ts`."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sized

_PLACEHOLDER = re.compile(
    r"""
    (None|True|False|nan|NaN|NaT|-?inf|)\Z
    | [<(\[{] | b['"]       # a plain object, a collection or bytes
    | [\w.<>]+\(            # a dataclass
    | \w+[ ]object[ ]\(     # a Django model
    | \w+=.*[ ]\w+=         # a Pydantic model
    """,
    re.VERBOSE,
)
"""The text of a value that is no id."""


def format_id(value: object, to_text: Callable[[object], str] = format) -> str | None:
    """Returns the text of a string, a number, or an object with its own text form, such as a `UUID`."""
    try:
        text = to_text(value)
    except Exception:  # The application's class may raise anything.
        return None
    return text if isinstance(value, str) or not _PLACEHOLDER.match(text) else None


def is_record(value: object) -> bool:
    """Returns whether iterating over `value` would give the fields of one record, instead of ids."""
    if isinstance(value, Mapping):
        return any(isinstance(key, str) for key in value)
    return hasattr(type(value), "_fields") and isinstance(value, Sized) and len(value) > 1


def describe_invalid(what: str, value: object) -> str:
    """Returns the reason for dropping an event. It omits an object's content, which may be private."""
    is_plain = value is None or isinstance(value, (str, bool, float))
    shown = repr(value) if is_plain else f"a value of type {type(value).__name__}"
    return f"{shown} cannot be used as {what}"
