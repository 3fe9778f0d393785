"""Detects work that has stopped calling Lease.heartbeat."""

from __future__ import annotations

import os
import sys
import threading
import time
import traceback
from contextlib import suppress
from logging import ERROR, WARNING

from ._errors import ClosedError, ConfigError, Error, SessionLostError
from ._failure import MAX_FAILURE, log
from ._lease import Lease
from ._session import Session
from ._time import check_seconds, now

_MIN_TIMEOUT = 0.1
_STUCK_AFTER = 1.0  # how long stalled work may take to stop
_STUCK_RETRY = 10.0  # a node of an earlier release refuses the report
_MAX_FRAMES = 50


def check_stall_timeout(timeout: float | None) -> float:
    """Return the timeout, or 0 for none."""
    if timeout is None:
        return 0
    if 0 < check_seconds("stall_timeout", timeout) < _MIN_TIMEOUT:
        raise ConfigError(
            f"stall_timeout is {timeout!r}: it must be at least "
            f"{_MIN_TIMEOUT} seconds, or None for no limit")
    return timeout


class StallWatch:
    """Watches the calling thread's work until close or the lease's release.

    A timeout of 0 watches nothing. The watch takes no lock, so a signal
    handler may release the lease.
    """

    def __init__(self, session: Session, lease: Lease, timeout: float) -> None:
        self._session = session
        self._lease = lease
        self._timeout = timeout
        self._interval = min(timeout / 20, 1)
        self._worker = threading.get_ident()
        self._closed = False
        if timeout:
            threading.Thread(
                target=self._watch, name="miwnode-stall", daemon=True).start()

    def close(self) -> None:
        self._closed = True

    def _check(self) -> None:
        self._session.check()
        if self._closed or self._lease._released:
            raise ClosedError("the work has stopped")

    def _sleep(self, seconds: float) -> None:
        time.sleep(seconds)
        self._check()

    def _watch(self) -> None:
        silence = f"no heartbeat for {self._timeout:g}s"
        with suppress(ClosedError, SessionLostError):
            self._wait_for_stall()
            if self._lease.should_stop:  # for another reason
                # The cluster would count "stalled: " as a failure.
                cause = f"{silence} while stopping"
            else:
                cause = f"stalled: {silence}"
                self._cancel(cause)
            self._sleep(_STUCK_AFTER)
            self._report_stuck(cause)

    def _wait_for_stall(self) -> None:
        silence, last = 0.0, now()
        while silence < self._timeout:
            self._sleep(self._interval)
            before, last = last, now()
            if self._lease._beaten:
                self._lease._beaten, silence = False, 0
            else:
                # A longer gap means that the whole process was paused.
                silence += min(last - before, 2 * self._interval)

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

    def _report_stuck(self, cause: str) -> None:
        key, stack = self._lease.key, _format(self._stack())
        log(ERROR, "%r has stalled and ignores should_stop; end the process "
            "to let the work move\n%s", key, stack)
        detail = f"{self._lease._failure or cause}\n{stack}"
        while True:
            try:
                self._session.report_stuck(self._lease, detail, self._check)
                return
            except Error:
                self._check()
                self._sleep(_STUCK_RETRY)

    def _stack(self) -> list[traceback.FrameSummary]:
        frame = sys._current_frames().get(self._worker)
        if frame is None:  # the thread has ended
            return []
        return traceback.extract_stack(frame, _MAX_FRAMES)


def _format(stack: list[traceback.FrameSummary]) -> str:
    return "".join(traceback.format_list(stack)).rstrip()
