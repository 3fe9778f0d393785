"""Detects work that has stopped calling Lease.heartbeat."""

from __future__ import annotations

import math
import os
import sys
import threading
import traceback
from collections.abc import Callable
from contextlib import suppress
from logging import ERROR, WARNING

from ._errors import ClosedError, ConfigError, Error, SessionLostError
from ._failure import MAX_FAILURE, log
from ._lease import Lease
from ._session import Session
from ._time import check_seconds, now
from ._wakeup import Wakeup

_MIN_TIMEOUT = 0.1
_MAX_INTERVAL = 1.0  # between two looks at the work
_STUCK_AFTER = 1.0  # how long stalled work may take to stop
_STUCK_RETRY = 10.0  # the pause after a report that has failed
_MAX_FRAMES = 50

Stack = Callable[[], list[traceback.FrameSummary]]  # shows where work is


def check_stall_timeout(timeout: float | None) -> float:
    """Return the timeout, or 0 for none."""
    if timeout is None:
        return 0
    if 0 < check_seconds("stall_timeout", timeout) < _MIN_TIMEOUT:
        raise ConfigError(
            f"stall_timeout is {timeout!r}: it must be at least "
            f"{_MIN_TIMEOUT} seconds, or None for no limit")
    return timeout


def thread_stack() -> Stack:
    """Return the Stack of the calling thread."""
    thread = threading.get_ident()

    def stack() -> list[traceback.FrameSummary]:
        frame = sys._current_frames().get(thread)
        if frame is None:  # the thread has ended
            return []
        return traceback.extract_stack(frame, _MAX_FRAMES)

    return stack


class StallWatcher:
    """Watches all the work of an open session from one thread.

    timeout applies to work that has none of its own, and 0 watches nothing.
    It waits for no lock, so a signal handler may release a lease.
    """

    def __init__(self, session: Session, timeout: float) -> None:
        self._session = session
        self._timeout = timeout
        self._watches: set[Watch] = set()
        self._reporting = False
        self._running = threading.Lock()  # held by the thread
        self._interval = _MAX_INTERVAL
        self._wakeup = Wakeup()  # for a watch that needs a shorter interval
        if timeout:
            session.threads.start(self._run)

    def watch(self, lease: Lease, stack: Stack, timeout: float = 0) -> Watch:
        watch = Watch(self._session, lease, timeout or self._timeout, stack)
        if timeout and not self._running.locked():
            self._session.threads.start(self._run)
        if timeout or self._timeout:
            self._watches.add(watch)
            if watch.interval < self._interval:
                self._wakeup.set()
        return watch

    def _run(self) -> None:
        if not self._running.acquire(blocking=False):
            return
        last = now()
        with suppress(ClosedError, SessionLostError):
            while True:
                self._interval = _MAX_INTERVAL  # a watch after the copy wakes
                watches = self._watches.copy()
                self._interval = interval = min(
                    (w.interval for w in watches), default=_MAX_INTERVAL)
                self._wakeup.wait(interval)
                self._session.check()
                before, last = last, now()
                for watch in watches:
                    if watch.ended():
                        self._watches.remove(watch)
                    else:
                        # A longer gap means that the whole process was paused.
                        watch.advance(min(last - before, 2 * interval))
                if not self._reporting and self._stuck():
                    self._reporting = True
                    if not self._session.threads.try_start(self._report):
                        self._report()

    def _stuck(self) -> list[Watch]:
        at = now()
        return [w for w in self._watches.copy() if w.report_at <= at]

    def _report(self) -> None:
        for watch in self._stuck():
            watch.report_stuck()
        self._reporting = False


class Watch:
    """Lasts until the end of a with block, or the release of the lease."""

    def __init__(
        self, session: Session, lease: Lease, timeout: float, stack: Stack,
    ) -> None:
        self.report_at = math.inf  # when to report the work as stuck
        self.interval = min(timeout / 20, _MAX_INTERVAL)
        self._session = session
        self._lease = lease
        self._timeout = timeout
        self._stack = stack
        self._silence = 0.0
        self._cause = ""
        self._detail = ""
        self._closed = False

    def __enter__(self) -> None:
        pass

    def __exit__(self, *exc_info: object) -> None:
        self._closed = True

    def ended(self) -> bool:
        return self._closed or self._lease._released

    def advance(self, seconds: float) -> None:
        self._silence += seconds
        if self._lease._beaten:
            self._lease._beaten, self._silence = False, 0
        if self._cause or self._silence < self._timeout:
            return
        silence = f"no heartbeat for {self._timeout:g}s"
        if self._lease.should_stop:  # for another reason
            # The cluster would count "stalled: " as a failure.
            self._cause = f"{silence} while stopping"
        else:
            self._cause = f"stalled: {silence}"
            self._cancel(self._cause)
        self.report_at = now() + _STUCK_AFTER

    def _check(self) -> None:
        self._session.check()
        if self.ended():
            raise ClosedError("the work has stopped")

    def _cancel(self, cause: str) -> None:
        """Stop the work as failed. It may be alive, so it keeps the lease."""
        lease, stack = self._lease, self._stack()
        calls = " < ".join(
            f"{f.name} ({os.path.basename(f.filename)}:{f.lineno})"
            for f in reversed(stack)) or "(stack unknown)"
        lease._failure = f"{cause}, at {calls}"[:MAX_FAILURE]
        lease._stalled = True
        lease._ask_to_stop()
        log(WARNING, "%r %s\n%s", lease.key, cause, _format(stack))

    def report_stuck(self) -> None:
        lease = self._lease
        if not self._detail and not self.ended():
            stack = _format(self._stack())
            log(ERROR, "%r has stalled and ignores should_stop; end the "
                "process to let the work move\n%s", lease.key, stack)
            self._detail = f"{lease._failure or self._cause}\n{stack}"
        try:
            self._session.report_stuck(lease, self._detail, self._check)
            self.report_at = math.inf
        except Error:
            self.report_at = now() + _STUCK_RETRY


def _format(stack: list[traceback.FrameSummary]) -> str:
    return "".join(traceback.format_list(stack)).rstrip()
