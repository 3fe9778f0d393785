"""Background threads that are reused."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable

from ._errors import UnavailableError
from ._fork import before_thread_exit

_IDLE_TIMEOUT = 5.0  # longer than the time between keep-alives
# Beyond this many idle threads, those that a burst of calls has left end soon.
_MAX_IDLE, _SURPLUS_TIMEOUT = 8, 0.25

_Job = Callable[[], None]


class Threads:
    """Runs each job at once. It takes no lock, so signal handlers may too."""

    def __init__(self) -> None:
        self._idle: list[queue.SimpleQueue[_Job]] = []

    def start(self, job: _Job) -> None:
        if not self.try_start(job):
            raise UnavailableError(
                "cannot start a thread: the process has reached its limit, "
                "or its main thread has returned")

    def try_start(self, job: _Job) -> bool:
        """Start job, or return False if there is no thread for it."""
        try:
            self._idle.pop().put(job)
            return True
        except IndexError:
            inbox: queue.SimpleQueue[_Job] = queue.SimpleQueue()
        inbox.put(job)
        try:
            threading.Thread(
                target=self._serve, args=(inbox,), name="miwnode",
                daemon=True).start()
        except RuntimeError:
            return False
        return True

    def _serve(self, inbox: queue.SimpleQueue[_Job]) -> None:
        while job := self._next_job(inbox):
            job()
            self._idle.append(inbox)
        before_thread_exit()

    def _next_job(self, inbox: queue.SimpleQueue[_Job]) -> _Job | None:
        surplus = len(self._idle) > _MAX_IDLE
        try:
            return inbox.get(
                timeout=_SURPLUS_TIMEOUT if surplus else _IDLE_TIMEOUT)
        except queue.Empty:
            try:
                self._idle.remove(inbox)
            except ValueError:  # try_start has just chosen this thread
                return inbox.get()
            return None
