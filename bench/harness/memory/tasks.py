"""Concurrency helpers."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import TypeVar

T = TypeVar("T")

POLL_INTERVAL_S = 0.1


async def for_each(items: Iterable[T], limit: int, action: Callable[[T], Awaitable[None]]) -> None:
    """Runs `action` on each item, at most `limit` at a time."""
    remaining = iter(items)

    async def work() -> None:
        for item in remaining:
            await action(item)

    await asyncio.gather(*(work() for _ in range(limit)))


async def wait_until(condition: Callable[[], bool]) -> None:
    """Polls until `condition` holds. The caller sets the timeout."""
    while not condition():
        await asyncio.sleep(POLL_INTERVAL_S)
