"""Exclusion between the threads of one client."""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable
from itertools import islice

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
        self._queues: dict[Hashable, dict[object, int]] = {}  # with limits

    def wait(
        self, key: Hashable, ticket: object, deadline: float,
        check: Callable[[], None], limit: int = 1,
    ) -> bool:
        """Queue ticket, and report whether its turn came in time.

        The caller must call leave, whatever the outcome.
        """
        with self._lock:
            queue = self._queues.setdefault(key, {})
            queue[ticket] = limit
            while not _admitted(queue, ticket) and now() < deadline:
                check()
                self._changed.wait(next_poll(deadline))
            return _admitted(queue, ticket)

    def leave(self, key: Hashable, ticket: object) -> None:
        with self._lock:
            queue = self._queues.get(key, {})
            queue.pop(ticket, None)
            if not queue:
                self._queues.pop(key, None)
            self._changed.notify_all()


def _admitted(queue: dict[object, int], ticket: object) -> bool:
    """Report whether ticket is within its limit and those of all before it."""
    allowed = queue[ticket]
    # It is a copy because a signal handler may call leave.
    first = list(islice(queue.items(), allowed))
    for position, (other, limit) in enumerate(first):
        allowed = min(allowed, limit)
        if other is ticket:
            return position < allowed
    return False
