"""Exclusion between the threads of one client."""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable
from itertools import islice

from ._time import next_poll, now
from ._wakeup import Wakeup


class Turns:
    """A FIFO queue for each key.

    The cluster grants a lost lease again although its holder may not have
    stopped. A turn lasts until the holder says that it has.
    """

    def __init__(self) -> None:
        self._lock = threading.RLock()  # a signal handler may call leave
        self._queues: dict[Hashable, dict[object, int]] = {}  # with limits
        self._waiting: dict[object, Wakeup] = {}  # by ticket

    def wait(
        self, key: Hashable, ticket: object, deadline: float,
        check: Callable[[], None], limit: int = 1,
    ) -> bool:
        """Queue ticket, and report whether its turn came in time.

        The caller must call leave, whatever the outcome. Until then, ticket
        keeps its place for another call.
        """
        with self._lock:
            queue = self._queues.setdefault(key, {})
            queue[ticket] = limit
            if ticket in _admitted(queue):
                return True
            if now() >= deadline:
                return False
            wakeup = self._waiting[ticket] = Wakeup()
        try:
            while now() < deadline:
                check()
                wakeup.wait(next_poll(deadline))
                with self._lock:
                    if ticket in _admitted(queue):
                        return True
            return False
        finally:
            del self._waiting[ticket]

    def leave(self, key: Hashable, ticket: object) -> None:
        with self._lock:
            queue = self._queues.get(key)
            if queue is None:
                return
            queue.pop(ticket, None)
            if not queue:
                self._queues.pop(key, None)
            for other in _admitted(queue):
                if wakeup := self._waiting.get(other):
                    wakeup.set()


def _admitted(queue: dict[object, int]) -> list[object]:
    """Return the tickets within their limits and those of all before them."""
    tickets: list[object] = []
    # These are copies because a signal handler may call leave.
    allowed = sum(islice(queue.values(), 1))
    for ticket, limit in list(islice(queue.items(), allowed)):
        allowed = min(allowed, limit)
        if len(tickets) >= allowed:
            break
        tickets.append(ticket)
    return tickets
