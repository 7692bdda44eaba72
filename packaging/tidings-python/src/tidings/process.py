"""What no two processes may share."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from typing import Generic, TypeVar

T = TypeVar("T")

_forks = 0


def _forked() -> None:
    global _forks
    _forks += 1


# A process may get the id of one that has ended and made what it inherits.
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forked)


class PerProcess(Generic[T]):
    """A value that each process makes when it first asks.

    uWSGI forks without telling Python, so the process is looked at each time. What a fork has copied stays as it is:
    locks in it may be held by threads that are not here, and its files may be closed and others in their place.
    """

    def __init__(self, make: Callable[[], T]) -> None:
        self._make = make
        self._made: dict[tuple[int, int], T] = {}

    def get(self) -> T:
        """This process's own."""
        process = (os.getpid(), _forks)
        # Threads may come here together, and get the same one.
        return self._made.get(process) or self._made.setdefault(process, self._make())

    def made(self) -> T | None:
        """The same, if it has asked."""
        return self._made.get((os.getpid(), _forks))


def is_without_threads() -> bool:
    """Whether threads run only while the application's code waits, as in uWSGI unless it is told otherwise."""
    uwsgi = sys.modules.get("uwsgi")
    # Loops such as gevent's run all that there is.
    return uwsgi is not None and not getattr(uwsgi, "has_threads", True) and not getattr(uwsgi, "loop", None)


def is_to_be_copied() -> bool:
    """Whether uWSGI is still to make its workers of this process. Those hang if a thread is at work meanwhile."""
    uwsgi = sys.modules.get("uwsgi")
    return uwsgi is not None and hasattr(uwsgi, "worker_id") and uwsgi.worker_id() == 0


def at_end_of_worker(call: Callable[[], object]) -> None:
    """Has `call` done when this process ends, if it is a worker of `multiprocessing`: those know no `atexit`."""
    multiprocessing = sys.modules.get("multiprocessing")
    if multiprocessing is not None and multiprocessing.parent_process() is not None:
        from multiprocessing.util import Finalize

        Finalize(None, call, exitpriority=0)
