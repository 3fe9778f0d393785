"""Membership in a group."""

from __future__ import annotations

import inspect
import math
import os
import queue
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from logging import ERROR, INFO, WARNING
from urllib.parse import quote

from ._errors import (
    APIError,
    ClosedError,
    ConfigError,
    Error,
    LeaseLostError,
    SessionLostError,
    UnavailableError,
)
from ._failure import describe, log
from ._http import JSON
from ._lease import Lease
from ._session import Session
from ._stall import StallWatch
from ._time import POLL, deadline_after, next_poll, now
from ._transport import RETRY_AFTER, Request, Transport

_RESTART_AFTER = 1.0


def group_path(group: str) -> str:
    if not isinstance(group, str) or not group:
        raise ConfigError(f"group is {group!r}: it must be a group's name")
    return "/v1/groups/" + quote(group, safe="")


class Member:
    """A member of a group, from Client.join. Leaving a with block leaves."""

    def __init__(
        self, transport: Transport, new_session: Callable[[], Session],
        group: str, declaration: JSON, work: Callable[[Lease], object],
        rejoin: bool, stall_timeout: float,
    ) -> None:
        self.group = group
        self._transport = transport
        self._new_session = new_session
        self._path = group_path(group)
        self._declaration = declaration
        self._work = work
        self._rejoin = rejoin
        self._stall_timeout = stall_timeout
        self._pid = os.getpid()
        self._session = new_session()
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
        if self._error:
            raise self._error
        return self._ended()

    def leave(self) -> None:
        """Ask all work to stop, wait until it has returned, and leave.

        The leases are renewed meanwhile. Called from the work function, it
        does not wait.
        """
        self._leaving = True
        if not isinstance(threading.current_thread(), _Run):
            while not self._ended():
                time.sleep(POLL / 10)

    def __enter__(self) -> Member:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.leave()

    def _ended(self) -> bool:
        return self._done or os.getpid() != self._pid

    def _start(self) -> None:
        joined: queue.SimpleQueue[bool] = queue.SimpleQueue()
        try:
            threading.Thread(
                target=self._supervise, args=(joined,), name="miwnode-member",
                daemon=True).start()
            if not joined.get():
                raise self._error or ClosedError("the client is closed")
        except BaseException:
            self._leaving = True
            raise

    def _check(self) -> None:
        self._session.check_client()
        if self._leaving:
            raise ClosedError("the member is leaving")

    def _join(self, deadline: float) -> None:
        while True:
            session = self._session
            try:
                session.open(deadline, self._check)
                body = {"session_id": session.id, **self._declaration}
                self._transport.call(
                    Request("POST", self._path + "/join", body), deadline,
                    session.check)
                return
            except SessionLostError as e:
                session.close(0)
                if now() >= deadline:
                    raise UnavailableError(str(e)) from e
            time.sleep(RETRY_AFTER)
            self._session = self._new_session()

    def _supervise(self, joined: queue.SimpleQueue[bool]) -> None:
        try:
            self._join(now() + self._transport.config.timeout)
            joined.put(True)
            while True:
                try:
                    self._serve(self._session)
                    return
                except SessionLostError as e:
                    if not self._rejoin:
                        raise
                    log(WARNING, "joining group %r again: %s", self.group, e)
                self._session = self._new_session()
                try:
                    self._join(math.inf)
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

    def _serve(self, session: Session) -> None:
        """Run the session's grants. No work is left when it returns."""
        runs: dict[str, _Run] = {}
        try:
            while not self._leaving:
                session.check()
                self._start_runs(session, runs)
            # Leave first, so that what the runs release is not granted back.
            with suppress(Error):
                self._transport.call(
                    Request("POST", self._path + "/leave",
                            {"session_id": session.id}),
                    now() + 1, session.check)
            for run in runs.values():
                run.lease._ask_to_stop()
            # A late grant must not wait for the slowest run.
            while not all(run.stopped.is_set() for run in runs.values()):
                self._start_runs(session, runs)
        finally:
            for run in runs.values():
                run.lease._ask_to_stop()
            for run in runs.values():
                run.stopped.wait()
            deadline = now() + 1  # closing the session releases the rest
            for run in runs.values():
                run.join(max(0, deadline - now()))
            session.close(self._transport.config.timeout)

    def _start_runs(self, session: Session, runs: dict[str, _Run]) -> None:
        """Start a run for each new grant, and wait briefly for more."""
        for key in [k for k, run in runs.items() if not run.is_alive()]:
            del runs[key]
        for lease in session.leases.values():
            # The run of a revoked grant keeps the next one waiting.
            if lease.key not in runs and not lease._returned:
                if self._leaving:
                    lease._ask_to_stop()  # the run only releases it
                run = _Run(session, lease, self._work, self._stall_timeout)
                run.start()
                runs[lease.key] = run
        session.updated.wait(POLL)
        session.updated.clear()


class _Run(threading.Thread):
    """Runs the work of one grant, and then releases it."""

    def __init__(
        self, session: Session, lease: Lease, work: Callable[[Lease], object],
        stall_timeout: float,
    ) -> None:
        super().__init__(name=f"miwnode-{lease.key}", daemon=True)
        self.lease = lease
        self.stopped = threading.Event()  # the work has returned
        self._session = session
        self._work = work
        self._stall_timeout = stall_timeout

    def _call_work(self) -> None:
        watch = StallWatch(self._session, self.lease, self._stall_timeout)
        with closing(watch):
            result = self._work(self.lease)
        if (inspect.iscoroutine(result) or inspect.isgenerator(result)
                or inspect.isasyncgen(result)):
            raise TypeError(
                f"the work returned a {type(result).__name__} object, which "
                "nothing runs: pass a plain function, which may call "
                "asyncio.run")

    def run(self) -> None:
        lease = self.lease
        try:
            while not lease.should_stop:
                self._call_work()
                lease.wait(_RESTART_AFTER)
        except BaseException as e:
            must_stop = lease._stalled or not lease.valid
            if not (must_stop and issubclass(type(e), LeaseLostError)):
                lease._failure = lease._failure or describe(e)
                log(ERROR, "workload %r failed", lease.key, exc_info=True)
        finally:
            lease.release()
            self.stopped.set()
        if os.getpid() != lease._pid:
            return  # the work has forked
        try:
            self._session.release(lease, self._session.check)
            lease._returned = True
        except (SessionLostError, ClosedError):  # closing the session does it
            lease._returned = True
        except Error as e:  # the next run of this grant tries again
            log(INFO, "cannot release %r: %s", lease.key, e)
            time.sleep(_RESTART_AFTER)
