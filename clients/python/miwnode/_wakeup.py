"""Wakes a thread that waits."""

from __future__ import annotations

import threading


class Wakeup:
    """An event for one waiter, which clears it.

    Unlike threading.Event, Ctrl-C cannot leave it locked, and a signal handler
    may set it while its own thread uses it.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()  # unlocked while it is set
        self._lock.acquire()

    def set(self) -> None:
        try:
            self._lock.release()
        except RuntimeError:  # it is set already
            pass

    def wait(self, timeout: float) -> bool:
        """Report whether it was set within timeout."""
        return self._lock.acquire(timeout=timeout)
