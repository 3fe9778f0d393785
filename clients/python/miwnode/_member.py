"""Membership in a group."""

from __future__ import annotations

import math
import queue
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from logging import ERROR, WARNING

from ._errors import (
    APIError,
    ClosedError,
    ConfigError,
    Error,
    SessionLostError,
    UnavailableError,
)
from ._failure import log
from ._groups import group_path
from ._http import JSON
from ._loads import LoadSampler
from ._pacing import Backoff
from ._run import Run, RunThread
from ._runs import Runs
from ._session import Session
from ._stall import StallWatcher
from ._time import POLL, deadline_after, next_poll, now
from ._transport import Request, Transport


class Member:
    """A member of a group, from Client.join. Leaving a with block leaves.

    In a forked child, an inherited member starts no work, wait returns True at
    once, and leave does nothing.
    """

    def __init__(
        self, transport: Transport, new_session: Callable[[], Session],
        group: str, declaration: JSON, execute: Callable[[Run], None],
        rejoin: bool, stall_timeout: float,
    ) -> None:
        self.group = group
        self._transport = transport
        self._new_session = new_session
        self._declaration = declaration
        self._execute = execute
        self._rejoin = rejoin
        self._stall_timeout = stall_timeout
        self._origin = transport.origin
        self._session = new_session()
        self._loads = LoadSampler(transport, group)
        self._backoff = Backoff()
        self._leaving = False
        self._done = False
        self._error: Exception | None = None

    @property
    def instance_id(self) -> str:
        """The ID for miwnode drain and move. It changes with each rejoin."""
        return self._session.instance_id

    def wait(self, timeout: float | None = None) -> bool:
        """Wait for the membership to end, and report whether it has.

        If an error ended it, wait raises that error.
        """
        deadline = deadline_after(timeout)
        while not self._ended() and now() < deadline:
            time.sleep(next_poll(deadline))
        if not self._done:
            self._origin.warn_if_forked()
        if self._error:
            raise self._error
        return self._ended()

    def leave(self) -> None:
        """Ask all work to stop, wait until it has returned, and leave.

        The leases are renewed meanwhile. Called from the work function, it
        does not wait.
        """
        self._leaving = True
        if not isinstance(threading.current_thread(), RunThread):
            while not self._ended():
                time.sleep(POLL / 10)

    def __enter__(self) -> Member:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.leave()

    def _ended(self) -> bool:
        return self._done or self._origin.forked

    def _start(self) -> None:
        joined: queue.SimpleQueue[bool] = queue.SimpleQueue()
        try:
            self._transport.threads.start(lambda: self._supervise(joined))
            if not joined.get():
                self._origin.check()
                raise self._error or ClosedError("the client is closed")
        except Error:  # its thread has ended, or did not start
            self._done = True
            raise
        except BaseException:
            self._leaving = True
            raise

    def _check(self) -> None:
        self._session.check_client()
        if self._leaving:
            raise ClosedError("the member is leaving")

    def _post(self, action: str, fields: JSON, deadline: float) -> None:
        body = {"session_id": self._session.id, **fields}
        request = Request("POST", group_path(self.group, action), body)
        self._transport.call(request, deadline, self._session.check)

    def _join(self, deadline: float) -> Runs:
        while True:
            session = self._session
            try:
                session.open(deadline, self._check)
                stalls = StallWatcher(session, self._stall_timeout)
                self._post("/join", self._declaration, deadline)
                return Runs(session, stalls, self._begin)
            except UnavailableError as e:
                if deadline < math.inf:
                    raise
                log(WARNING, "cannot join group %r yet: %s", self.group, e)
                session.close(0)
            except SessionLostError as e:
                session.close(0)
                if now() >= deadline:
                    raise UnavailableError(str(e)) from e
            self._replace_session(deadline)

    def _begin(self, run: Run) -> None:
        self._loads.track(run.lease)
        self._execute(run)

    def _replace_session(self, deadline: float) -> None:
        self._backoff.sleep(self._session.created, self._check, deadline)
        self._session = self._new_session()

    def _supervise(self, joined: queue.SimpleQueue[bool]) -> None:
        try:
            runs = self._join(now() + self._transport.config.timeout)
            joined.put(True)
            while True:
                try:
                    self._serve(self._session, runs)
                    return
                except SessionLostError as e:
                    if not self._rejoin:
                        raise
                    log(WARNING, "joining group %r again: %s", self.group, e)
                self._replace_session(math.inf)
                try:
                    runs = self._join(math.inf)
                except (APIError, ConfigError) as e:
                    log(ERROR, "cannot join group %r: %s", self.group, e)
                    raise
        except ClosedError:
            pass
        except Exception as e:
            self._error = e
        finally:
            self._session.close(self._transport.config.timeout)
            self._done = True
            joined.put(False)

    def _serve(self, session: Session, runs: Runs) -> None:
        """Run the session's grants. No work is left when it returns."""
        try:
            while not self._leaving:
                session.check()
                self._loads.step(session.id)
                runs.step()
            # Leave first, so that what the runs release is not granted back.
            with suppress(Error):
                self._post("/leave", {}, now() + 1)
        finally:
            runs.stop()
            session.close(self._transport.config.timeout)
