"""Exclusion between the threads of one client."""

from __future__ import annotations

import threading
from collections.abc import Callable

from ._time import next_poll, now


class Turns:
    """A FIFO queue for each key.

    The cluster grants a lost lease again although its holder may not have
    stopped. A turn lasts until the holder says that it has.
    """

    def __init__(self) -> None:
        # Ctrl-C can interrupt Condition.__enter__ with the lock taken, so the
        # with statements name the lock itself.
        self._lock = threading.RLock()
        self._changed = threading.Condition(self._lock)
        self._queues: dict[str, list[object]] = {}

    def wait(
        self, key: str, ticket: object, deadline: float,
        check: Callable[[], None],
    ) -> bool:
        """Queue ticket, and report whether it came first in time.

        The caller must call leave, whatever the outcome.
        """
        with self._lock:
            queue = self._queues.setdefault(key, [])
            queue.append(ticket)
            while queue[0] is not ticket and now() < deadline:
                check()
                self._changed.wait(next_poll(deadline))
            return queue[0] is ticket

    def leave(self, key: str, ticket: object) -> None:
        with self._lock:
            queue = self._queues.get(key, [])
            if ticket in queue:
                queue.remove(ticket)
            if not queue:
                self._queues.pop(key, None)
            self._changed.notify_all()
