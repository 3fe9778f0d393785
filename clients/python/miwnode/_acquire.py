"""One call of acquire, from its turn in this client to its release."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from contextlib import suppress
from logging import INFO

from ._batch import Batcher, Item
from ._errors import (
    APIError,
    ConfigError,
    LeaseHeldError,
    SessionLostError,
    UnavailableError,
)
from ._failure import log
from ._http import JSON
from ._lease import Lease
from ._pacing import MIN_PAUSE, Backoff
from ._shared import GRACE, Hold, SharedSession
from ._stall import Stack, check_stall_timeout
from ._time import check_seconds, deadline_after, format_duration, now
from ._transport import HEDGE_AFTER, Request, Transport
from ._turns import Turns
from ._unclaimed import guard

_WAIT_GRACE = 1.5  # how far the requests of an acquire may exceed its timeout
_MAX_LIMIT = 1000
_OPENING = object()  # the key of the turn to open a session


class Locks:
    """What the acquires of a client share within one process."""

    def __init__(
        self, transport: Transport,
        new_session: Callable[[Batcher], SharedSession],
    ) -> None:
        self.transport = transport
        self.new_session = new_session
        self.turns = Turns()
        self.batcher = Batcher(transport)
        self.names = itertools.count(1)  # of holders
        self.session: SharedSession | None = None  # the last that was opened


class Acquisition:
    """The arguments are as in Client.acquire.

    wait and release do all the work, and block. An event loop can first try
    the methods with start and poll in their names, which do not block and
    suffice if a batch brings the response.

    check can raise ClosedError to end the wait and the renewals.
    """

    def __init__(
        self, locks: Locks, key: str, timeout: float | None, min_hold: float,
        stall_timeout: float | None, limit: int, stack: Stack,
        check: Callable[[], None],
    ) -> None:
        self._stall_timeout = check_stall_timeout(stall_timeout)
        self._terms = _terms(key, min_hold, limit)
        if timeout is not None:
            check_seconds("timeout", timeout)
        self._timeout = locks.transport.config.timeout  # of a request
        self._wait_until = deadline_after(timeout)
        self._deadline = self._wait_until + (
            self._timeout if timeout == 0 else _WAIT_GRACE)
        self.ended = False
        self._locks = locks
        self._key = key
        self._slot = (key, 0)
        self._limit = limit
        # A node that dies during a wait leaves it in the queue, and only the
        # end of its session removes it. The grant that follows is released as
        # a stray, but its minimum hold would still bar the key.
        self._needs_own_session = min_hold > 0 and timeout != 0
        self._stack = stack
        self._check_caller = check
        # Both belong to the current attempt.
        self._hold = self._new_hold()
        self._session: SharedSession | None = None

    def start(self) -> Item | None:
        """Put the acquire into a batch, if nothing else must happen first."""
        self._check()
        if self._take_turn(0) and self._join():
            self._submit()
        return self._hold.acquire

    def poll(self) -> Lease | None:
        """Return the lease if the batch has brought all that it needs."""
        session, item = self._session, self._hold.acquire
        if session and item and item.body:
            self._locks.batcher.leave(self._hold)
            lease = session.inherit(self._hold, item.body)
            with suppress(SessionLostError, LeaseHeldError):
                return self._hand_over(session, lease, 0)
        return None

    def wait(self) -> Lease:
        """Return the lease. If it fails, it leaves nothing behind."""
        try:
            self._check()
            if not self._take_turn(self._wait_until):
                raise LeaseHeldError(
                    f"cannot acquire {self._key!r}: this client holds it, or "
                    "is acquiring it")
            backoff, began = Backoff(), now()
            while not (lease := self._attempt()):
                self._end_attempt(GRACE if self._hold.lease else 0)
                self._session, self._hold = None, self._new_hold()
                backoff.sleep(began, self._check, self._deadline)
                began = now()
            return guard(lease)
        except BaseException:
            self.abandon()
            raise

    def abandon(self) -> None:
        """End a call whose caller gets no lease. It may be repeated."""
        self._end(GRACE)

    def start_release(self) -> Item | None:
        """Put the release into a batch, if others are active."""
        if self._session and self._hold.lease:
            self._hold.lease._vacate()
            self._locks.turns.leave(self._slot, self)
            return self._session.start_release(self._hold, self._timeout)
        return None

    def poll_release(self) -> bool:
        """Finish the release if the batch has done it, and report that."""
        session, item = self._session, self._hold.release
        if not (session and item and item.body) or session.closes_on_leave():
            return False
        self._end(0)
        return True

    def release(self) -> None:
        self._end(self._timeout)

    def _end(self, wait: float) -> None:
        try:
            self._end_attempt(wait)
        finally:
            self._locks.turns.leave(self._key, self)
        self.ended = True
        # Without these cycles, a lock costs the garbage collector nothing.
        self._hold.give_up = lambda: None
        if self._hold.lease:
            self._hold.lease._on_release = lambda: None

    def _end_attempt(self, wait: float) -> None:
        self._locks.turns.leave(self._slot, self)  # before it is granted again
        if self._session:
            self._session.leave(self._hold, wait)
        if not self._hold.lease:
            self._locks.turns.leave(_OPENING, self)

    def _new_hold(self) -> Hold:
        return Hold(
            str(next(self._locks.names)), self._key, self._check_caller,
            self.abandon)

    def _check(self) -> None:
        self._check_caller()
        origin = self._locks.transport.origin
        if origin.forked:
            origin.warn_if_forked()
            origin.check()

    def _check_session(self) -> None:
        self._check()
        if self._session:
            self._session.check()

    def _take_turn(self, deadline: float) -> bool:
        return self._locks.turns.wait(
            self._key, self, deadline, self._check, self._limit)

    def _join(self) -> SharedSession | None:
        """Join the shared session, if there is one that admits the attempt."""
        if not self._session and not self._needs_own_session:
            self._session = session = self._locks.session
            if session and not session.admit(self._hold):
                self._session = None
        return self._session

    def _open(self) -> SharedSession:
        """Open a session for the attempt, or join one that another opens."""
        if self._needs_own_session:
            session = self._new_session()
            session.retire()
            return session
        locks = self._locks
        try:
            if not locks.turns.wait(
                    _OPENING, self, self._deadline, self._check):
                raise UnavailableError(
                    f"cannot acquire {self._key!r}: no node has opened a "
                    "session in time")
            if joined := self._join():
                return joined
            locks.session = session = self._new_session()
            return session
        finally:
            locks.turns.leave(_OPENING, self)

    def _new_session(self) -> SharedSession:
        self._session = session = self._locks.new_session(self._locks.batcher)
        session.admit(self._hold)
        try:
            session.open(self._deadline, self._check)
        except BaseException:
            session.retire()
            raise
        return session

    def _attempt(self) -> Lease | None:
        """Acquire under one holder name. None means: try with another."""
        hold = self._hold
        try:
            session = self._join() or self._open()
            lease = session.confirm(
                hold, self._ask(), self._deadline, self._check_session)
            if lease := self._hand_over(session, lease, self._wait_until):
                return lease
            reason = "the grant could not be confirmed"
        except LeaseHeldError as e:
            hold.uncertain = False
            raise LeaseHeldError(
                f"cannot acquire {self._key!r}: {e}") from None
        except SessionLostError as e:
            if self._session:
                self._session.expire()
            reason = str(e)
        except APIError as e:
            if e.code != "stale_token":  # granted, and ended since
                raise
            reason = str(e)
        if now() + MIN_PAUSE >= self._deadline:
            raise UnavailableError(f"cannot acquire {self._key!r}: {reason}")
        log(INFO, "still waiting for %r: %s", self._key, reason)
        return None

    def _body(self) -> JSON:
        assert self._session
        return {
            **self._terms, "session_id": self._session.id,
            "holder": self._hold.name,
        }

    def _submit(self) -> None:
        """Begin to ask for the key, unless that has happened."""
        hold = self._hold
        if hold.inherits or not self._session:
            return
        hold.inherits, hold.uncertain = self._session.valid_until, True
        # Only a withdrawal ends the minimum hold of an abandoned grant, and
        # the grants of a batch are never withdrawn.
        if "min_hold" not in self._terms:
            hold.acquire = self._locks.batcher.submit(
                hold, "acquire", self._body(), self._deadline)

    def _ask(self) -> JSON:
        """Return the grant. A batch can only try, and its own route waits."""
        hold, wait_until = self._hold, self._wait_until
        try:
            self._check_session()
            self._submit()
            try:
                if hold.acquire and (
                        grant := hold.acquire.wait(self._check_session)):
                    return grant
            except LeaseHeldError:
                if now() >= wait_until:
                    raise
            # A grant that a keep-alive lists is not enough. A node withdraws
            # it when it notices that its response was not read, unless another
            # request has been given the same grant.
            request = Request(
                "POST", "/v1/leases/acquire", self._body(),
                wait_until=wait_until,
                overdue=lambda: (
                    hold.overdue or now() >= wait_until + HEDGE_AFTER))
            return self._locks.transport.call(
                request, self._deadline, self._check_session).body
        except APIError as e:
            hold.uncertain &= e.code != "invalid_argument"
            raise
        finally:
            self._locks.batcher.leave(hold)

    def _hand_over(
        self, session: SharedSession, lease: Lease | None, deadline: float,
    ) -> Lease | None:
        """Return lease if work may start under it."""
        if lease and self._limit > 1:
            # A thread that has lost the same slot may not have released it.
            self._slot = (self._key, lease.slot)
            if not self._locks.turns.wait(
                    self._slot, self, deadline, self._check_session):
                raise LeaseHeldError(
                    f"this client has lost {lease.key!r} but not released it")
        self._check_session()
        if not lease or lease.should_stop:
            return None
        lease._on_release = self.release
        if self._stall_timeout:
            session.stalls.watch(lease, self._stack, self._stall_timeout)
        return lease


def _terms(key: str, min_hold: float, limit: int) -> JSON:
    """Check the arguments of an acquire, and return them as its fields."""
    if not isinstance(key, str):
        raise ConfigError(f"key is {key!r}: it must be a string")
    if type(limit) is not int or not 1 <= limit <= _MAX_LIMIT:
        raise ConfigError(
            f"limit is {limit!r}: it must be an integer from 1 to "
            f"{_MAX_LIMIT}")
    terms: JSON = {"key": key}
    if limit > 1:
        terms["limit"] = limit
    if check_seconds("min_hold", min_hold):
        terms["min_hold"] = format_duration(min_hold)
    return terms
