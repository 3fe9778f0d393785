"""The pauses that bound what a client sends during a failure."""

from __future__ import annotations

import math
import random
import time
from collections.abc import Callable

from ._time import next_poll, now

MIN_PAUSE = 0.2
MAX_PAUSE = 3.0

rand = random.SystemRandom()  # neither a seed nor a fork repeats it


def jitter(pause: float) -> float:
    """Shorten a pause by up to a third, so that clients do not act at once."""
    return pause * rand.uniform(2 / 3, 1)


def shorten(pause: float, left: float, least: float = MIN_PAUSE) -> float:
    """Limit a pause when a deadline is left seconds away.

    An outage that ends just before the deadline must be followed by an
    attempt, so attempts become frequent again toward it.
    """
    return min(pause, max(left / 2, least))


class Backoff:
    """Pauses that grow with each failure."""

    def __init__(self) -> None:
        self._pause = 0.0

    def next(self, began: float) -> float:
        """Return the next pause, less the time since the attempt began."""
        self._pause = min(max(1.5 * self._pause, MIN_PAUSE), MAX_PAUSE)
        return max(MIN_PAUSE, self._pause - (now() - began))

    def sleep(
        self, began: float, check: Callable[[], None],
        deadline: float = math.inf,
    ) -> None:
        """Sleep for the next pause. check can raise an exception to end it."""
        until = now() + jitter(shorten(self.next(began), deadline - now()))
        while now() < until:
            check()
            time.sleep(next_poll(until))
