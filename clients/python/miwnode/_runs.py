"""Starts a run for each grant of a member, and releases those that end."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from logging import INFO

from ._errors import ClosedError, Error, SessionLostError
from ._failure import log
from ._pacing import jitter
from ._run import RESTART_AFTER, Run
from ._session import Session
from ._stall import StallWatcher
from ._time import POLL, now

_MAX_RELEASERS = 8  # more would crowd out the keep-alives
_PAUSE_PER_LEASE = 2e-6  # between steps, each of which reads every lease


class Runs:
    """The runs of one session. Only the member's thread calls its methods."""

    def __init__(
        self, session: Session, stalls: StallWatcher,
        execute: Callable[[Run], None],
    ) -> None:
        self._session = session
        self._stalls = stalls
        self._execute = execute
        self._stopping = False
        # Other threads change these too, with operations that are atomic.
        self._by_key: dict[str, Run] = {}  # until the release has been sent
        self._finished: deque[Run] = deque()
        self._releasers: list[None] = []  # an item for each thread

    def step(self) -> None:
        """Start runs and releases, and wait briefly for more to do."""
        for lease in self._session.leases.copy().values():
            # The run of a revoked grant keeps the next one waiting.
            if lease.key not in self._by_key and not lease._returned:
                self._start(Run(lease, self._stalls, self._on_finish))
        spare = _MAX_RELEASERS - len(self._releasers)
        for _ in range(min(spare, len(self._finished))):
            self._releasers.append(None)
            if not self._session.threads.try_start(self._release_finished):
                self._release_finished()
        time.sleep(len(self._session.leases) * _PAUSE_PER_LEASE)
        self._session.updated.wait(POLL / 5 if self._stopping else POLL)
        self._session.updated.clear()

    def stop(self) -> None:
        """Stop all work, and wait until it has ended."""
        self._stopping = True
        runs = self._by_key.copy().values()
        for run in runs:
            run.lease._ask_to_stop()
        # A late grant must not wait for the slowest run.
        while not all(run.finished for run in runs):
            self.step()
        deadline = now() + 1  # closing the session releases the rest
        while self._by_key and now() < deadline:
            self.step()

    def _start(self, run: Run) -> None:
        self._by_key[run.lease.key] = run
        if self._stopping or run.lease.should_stop:
            run.finish()
            return
        try:
            self._execute(run)
        except RuntimeError as e:  # there is no thread or event loop for it
            run.fail(e)
            run.finish()

    def _on_finish(self, run: Run) -> None:
        self._finished.append(run)
        if not run.lease._origin.forked:  # a child must not touch the lock
            self._session.updated.set()  # the next owner awaits the release

    def _release_finished(self) -> None:
        with suppress(IndexError):
            while True:
                self._release(self._finished.popleft())
        self._releasers.pop()

    def _release(self, run: Run) -> None:
        lease = run.lease
        try:
            # Closing the session releases it in these cases.
            with suppress(SessionLostError, ClosedError):
                self._session.release(lease, self._session.check)
            lease._returned = True
        except Error as e:  # the next run of this grant tries again
            log(INFO, "cannot release %r: %s", lease.key, e)
            time.sleep(jitter(RESTART_AFTER))
        del self._by_key[lease.key]
