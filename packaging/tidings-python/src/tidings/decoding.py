"""JSON decoding of a node's messages, including the values from clients that `json.loads` refuses."""

from __future__ import annotations

import json
import re
from typing import Any

_NEXT_CHARACTER = re.compile(r"[ \t\n\r]*(.?)", re.DOTALL)


def loads(content: bytes | bytearray) -> Any:
    """Returns the value. Raises `ValueError` only if `content` is not JSON."""
    try:
        return json.loads(content)
    except (ValueError, RecursionError):
        return _Parser(content.decode()).parse()


def _parse_int(text: str) -> int | float:
    try:
        return int(text)
    except ValueError:
        # Python limits the number of digits. The result is infinite, as in JavaScript.
        return float(text)


class _Parser:
    """A slower parser without recursion."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._position = 0
        self._scalars = json.JSONDecoder(parse_int=_parse_int)

    def parse(self) -> Any:
        root = self._begin_value()
        open_containers = [root] if isinstance(root, (list, dict)) else []
        while open_containers:
            container = open_containers[-1]
            if self._accept("]" if isinstance(container, list) else "}"):
                open_containers.pop()
            elif isinstance(item := self._add_item(container), (list, dict)):
                open_containers.append(item)
        self._expect("")
        return root

    def _add_item(self, container: list[Any] | dict[str, Any]) -> Any:
        if container:
            self._expect(",")
        if isinstance(container, list):
            container.append(self._begin_value())
            return container[-1]
        key = self._begin_value()
        if not isinstance(key, str):
            raise json.JSONDecodeError("expected a key", self._text, self._position)
        self._expect(":")
        container[key] = self._begin_value()
        return container[key]

    def _begin_value(self) -> Any:
        """Returns a scalar, or a container that is still empty."""
        if self._accept("["):
            return []
        if self._accept("{"):
            return {}
        value, self._position = self._scalars.raw_decode(self._text, self._position)
        return value

    def _accept(self, character: str) -> bool:
        """Skips white space, and then `character` if it is next. An empty one stands for the end."""
        match = _NEXT_CHARACTER.match(self._text, self._position)
        assert match, "the pattern matches the empty string"
        is_next = match[1] == character
        self._position = match.end() if is_next else match.start(1)
        return is_next

    def _expect(self, character: str) -> None:
        if not self._accept(character):
            raise json.JSONDecodeError(f"expected {character or 'the end'}", self._text, self._position)
