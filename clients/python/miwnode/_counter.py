"""Adds up the load of a lease."""

from __future__ import annotations

import sys
from contextlib import suppress

_MAX = sys.float_info.max


class Counter:
    """It takes no lock, so signal handlers and forked children may add too."""

    def __init__(self) -> None:
        self.used = False  # add has accepted a number, even 0
        # A thread owns a partial sum between pop and append, which are atomic.
        self._sums: list[float] = []

    def add(self, n: float) -> None:
        if 0 <= n <= _MAX:
            self.used, n = True, float(n)
            try:
                n += self._sums.pop()
            except IndexError:
                pass
            self._sums.append(n)

    def take(self) -> float | None:
        """Return the finite sum since the last call, or None if none."""
        parts = []
        with suppress(IndexError):
            for _ in range(len(self._sums)):
                parts.append(self._sums.pop())
        return min(sum(parts), _MAX) if parts else None
