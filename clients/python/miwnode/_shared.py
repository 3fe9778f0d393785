"""The session that the leases of a client share.

Each attempt to acquire is a Hold with a holder name of its own. Holders of one
session queue like strangers, and a repeated request gets the same place in the
queue or the same grant. A name is never used again, so no late request can
affect a later call.

A grant that a keep-alive lists and that belongs to no Hold is a stray, and is
released. That settles a lost response, a request that arrives after its caller
has given up, a failed release, and a lost lease that is never released.
"""

from __future__ import annotations

import atexit
import math
import sys
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from logging import INFO, WARNING
from urllib.parse import quote

from ._batch import Batcher, Item
from ._errors import APIError, ClosedError, Error, SessionLostError
from ._failure import log
from ._http import JSON
from ._lease import Lease
from ._session import RENEWED, Session
from ._stall import StallWatcher
from ._time import next_poll, now
from ._transport import Request, Response, Transport
from ._wakeup import Wakeup

GRACE = 1.0  # how long a call that has failed waits for its cleanup
_SHORT_LOCK = 1.0  # a lease that is held for less opens no watch
_IDLE = 1.0  # how long a session stays open without a Hold
_LOOKUP_DELAY = 0.1  # keep-alives of a busy session often overtake responses
_MAX_SETTLERS = 8  # more would crowd out the keep-alives

_unclosed: set[weakref.ref[SharedSession]] = set()


@dataclass(eq=False)
class Hold:
    """One holder name, from before its acquire until after its release."""

    name: str
    key: str
    check: Callable[[], None]  # raises ClosedError once its caller has gone
    give_up: Callable[[], None]  # ends it in place of that caller
    # The session's validity from before the acquire was first sent. A later
    # value may come from a keep-alive that followed a revocation.
    inherits: float = 0
    uncertain: bool = False  # it may have a grant that it does not know
    overdue: bool = False  # it has one, and the response has not arrived
    acquire: Item | None = None
    lease: Lease | None = None
    granted_at: float = math.inf
    release: Item | None = None
    leave_by: float = math.inf
    left: bool = False


@dataclass
class _Listing:
    """What the newest keep-alive has shown. It is replaced, never changed."""

    revision: int = 0
    sent: float = -math.inf
    deadline: float = 0
    held: set[int] = field(default_factory=set)  # tokens
    stray_keys: set[str] = field(default_factory=set)


class SharedSession(Session):
    """It takes no lock, so a signal handler may release a lease.

    Its dictionaries and sets change only by operations that are atomic, and
    are copied for iteration.
    """

    def __init__(
        self, transport: Transport, batcher: Batcher, name: str, ttl: float,
        check_client: Callable[[], None],
    ) -> None:
        super().__init__(transport, name, ttl, check_client, instance=False)
        self.stalls = StallWatcher(self, 0)
        self._batcher = batcher
        self._holds: dict[str, Hold] = {}
        self._listing = _Listing()
        self._listeners: set[Wakeup] = set()  # wait for the next listing
        self._returned: set[int] = set()  # tokens, until no longer listed
        self._settling: set[int] = set()  # tokens of strays
        self._used_at = now()
        self._retired = False  # it admits no Hold
        # Closing it is the surest end of a stray, and the process may be
        # about to exit. The last Hold that leaves therefore closes it.
        self._close_early = False
        _unclosed.add(weakref.ref(self, _unclosed.discard))

    def admit(self, hold: Hold) -> bool:
        """Add hold, or return False if it needs another session."""
        self._holds[hold.name] = hold  # first, or the session could close
        if self._retired:
            self._holds.pop(hold.name, None)
            self._close_if_unused(0)
        return hold.name in self._holds

    def retire(self) -> None:
        """Admit no more, so that the session closes. It does not block."""
        self._retired = self._close_early = True
        self._renew_now.set()

    def _close_if_unused(self, wait: float) -> None:
        if not self._holds:
            self._retired = self._close_early = True
            if not self._holds:  # admit may have come between
                self.close(wait)

    def closes_on_leave(self) -> bool:
        """Report whether the next Hold that leaves must close the session."""
        return self._close_early and len(self._holds) <= 1

    def close_at_exit(self, deadline: float) -> None:
        """Close it if it is unused, even if a thread has begun to."""
        if not self._origin.forked and now() < self.valid_until:
            self.retire()
            if not self._holds:
                self._close(deadline - now())

    def _close(self, timeout: float) -> None:
        super()._close(timeout)
        _unclosed.discard(weakref.ref(self))

    def expire(self) -> None:
        """Record that a request has found the session ended."""
        self._lost = self._lost or "the cluster has ended it"
        self.retire()

    def inherit(self, hold: Hold, grant: JSON) -> Lease | None:
        """Return the lease of an acquire, or None if confirm must decide."""
        if not hold.lease:
            listing = self._listing
            if grant["token"] in listing.held:
                self._track(hold, grant, listing.deadline)
            elif (grant.get("inherit") and listing.revision < grant["revision"]
                    and hold.inherits - now() >= self._ttl / 2):
                self._track(hold, grant, hold.inherits)
        return hold.lease

    def confirm(
        self, hold: Hold, grant: JSON, deadline: float,
        check: Callable[[], None],
    ) -> Lease | None:
        """Return the lease of an acquire, after a keep-alive if it needs one.

        It returns None if the grant has ended, or at the deadline.
        """
        def decided(listing: _Listing) -> bool:
            return bool(self.inherit(hold, grant)) or (
                listing.revision >= grant["revision"])

        if not self.inherit(hold, grant):
            self._renew_until(decided, deadline, check)
        return hold.lease

    def _track(self, hold: Hold, grant: JSON, deadline: float) -> None:
        lease = self._new_lease(grant, deadline)
        lease.slot, lease._revision = grant.get("slot", 0), grant["revision"]
        hold.granted_at, hold.lease, hold.uncertain = now(), lease, False
        self.leases[lease.token] = lease
        self._renew_if_behind(lease)

    def _renew_if_behind(self, lease: Lease) -> None:
        """Give a new lease the validity to survive what its session does."""
        if self.valid_until - lease._deadline > self._interval / 2:
            self._renew_now.set()

    def _renew_until(
        self, done: Callable[[_Listing], bool], deadline: float,
        check: Callable[[], None],
    ) -> None:
        """Request a keep-alive, and wait for a listing that satisfies done."""
        wakeup = Wakeup()
        try:
            self._listeners.add(wakeup)
            self._renew_now.set()
            while not done(self._listing) and now() < deadline:
                check()
                wakeup.wait(next_poll(deadline))
        finally:
            self._listeners.discard(wakeup)

    def start_release(self, hold: Hold, wait: float) -> Item | None:
        """Put the release into a batch if others are active. It does not wait.

        leave must follow.
        """
        if hold.lease and not hold.release and not hold.left:
            hold.release = self._batcher.submit(
                hold, "release", self._release_body(hold.lease), now() + wait)
        return hold.release

    def leave(self, hold: Hold, wait: float) -> None:
        """End hold and its grant, known or not. No work may be left.

        What is not done within wait continues in the background. If a call
        is interrupted, the next one continues it briefly.
        """
        if hold.left or self._origin.forked or sys.is_finalizing():
            return
        if hold.leave_by < math.inf or now() >= self.valid_until:
            wait = min(wait, GRACE)
        deadline = hold.leave_by = min(hold.leave_by, now() + wait)
        if lease := hold.lease:
            lease._vacate()
            self._return(hold, lease, deadline)
        self._used_at = now()
        self._holds.pop(hold.name, None)
        self._batcher.leave(hold)
        if lease and not lease._returned:
            self._close_early = True
            self._renew_now.set()  # it finds the stray
        elif hold.uncertain:
            self._close_early = True
            if hold.acquire:
                hold.acquire.deadline = 0
                hold.acquire.on_done = self._renew_now.set
        if self._close_early:
            self._close_if_unused(max(0, deadline - now()))
        if hold.uncertain:
            self._await_settled(hold.key, deadline)
        hold.left = True

    def _return(self, hold: Hold, lease: Lease, deadline: float) -> None:
        """Release the lease of hold, in a batch or else on its own route."""
        try:
            if now() < deadline:
                self.start_release(hold, deadline - now())
            if not (hold.release and hold.release.wait(self._origin.check)):
                self.release(lease, timeout=deadline - now())
        except SessionLostError:
            self.expire()
        except Error as e:
            if not isinstance(e, APIError) or e.code != "stale_token":
                log(INFO, "cannot release %r yet: %s", lease.key, e)
                return
        self._forget(lease)

    def _forget(self, lease: Lease) -> None:
        lease._returned = True
        self._returned.add(lease.token)
        self.leases.pop(lease.token, None)

    def _await_settled(self, key: str, deadline: float) -> None:
        began = now()
        with suppress(ClosedError, SessionLostError):
            self._renew_until(
                lambda new: new.sent >= began and key not in new.stray_keys,
                deadline, self.check)

    def _has_work(self) -> bool:
        return bool(self._holds)

    def _keep_alive(self, sent: float) -> None:
        try:
            super()._keep_alive(sent)
        finally:
            self.retire()
            self._close_if_unused(0)

    def _poll(self) -> None:
        if now() >= self._used_at + _IDLE:
            self._close_if_unused(0)
        long_ago = now() - _SHORT_LOCK
        if any(h.granted_at <= long_ago for h in self._holds.copy().values()):
            super()._poll()

    def _apply(self, response: Response) -> None:
        holds = self._holds.copy().values()
        for hold in holds:
            self._tend(hold)
        super()._apply(response)
        for hold in holds:
            if hold.lease and hold.granted_at >= response.sent:
                self._renew_if_behind(hold.lease)

    def _tend(self, hold: Hold) -> None:
        """End a Hold that its caller will not end, or not in time."""
        try:
            hold.check()
        except ClosedError:
            if not hold.lease or hold.lease._released:
                self.threads.try_start(hold.give_up)
                return
            hold.lease._renewable = False
            hold.lease._ask_to_stop()
        if not (lease := hold.lease):
            return
        if lease._abandoned and not lease._released:
            log(WARNING, "releasing %r: it was acquired for an asyncio call "
                "that was cancelled; use miwnode.aio", lease.key)
            lease._vacate()
            self.threads.try_start(hold.give_up)
        elif now() >= lease._deadline + self._margin and not lease.valid:
            # A session of its own would have expired by now.
            self._holds.pop(hold.name, None)

    def _discover(self, response: Response, deadline: float) -> None:
        """Settle the strays, and publish the listing."""
        listed = self._listed
        used, asked = set(), set()
        for hold in self._holds.copy().values():
            if lease := hold.lease:
                used.add(lease.token)
            else:
                asked.add(hold.key)
        self._returned -= self._returned.copy() - listed.keys()
        listing = _Listing(response.body["revision"], response.sent, deadline)
        for token, item in listed.items():
            if item["state"] == "held":
                listing.held.add(token)
            if token not in used and token not in self._returned:
                keys = {item["key"], item["key"].rpartition("#")[0]}
                listing.stray_keys |= keys
                self._settle_stray(item, claimed=bool(keys & asked))
        self._listing = listing
        for wakeup in self._listeners.copy():
            wakeup.set()

    def _settle_stray(self, item: JSON, claimed: bool) -> None:
        known = self.leases.get(item["token"])
        # The cluster ends a revoked lease, whose work may not have stopped.
        if not known or known._released or item["state"] in RENEWED:
            self._settle(known or self._new_lease(item, 0), claimed)

    def _settle(self, stray: Lease, claimed: bool) -> None:
        """Release stray in the background, or after a later keep-alive.

        If it is claimed, an acquire in progress may turn out to own it.
        """
        def job(timeout: float = self._ttl) -> None:
            try:
                if not claimed or self._is_unowned(stray, timeout):
                    self.release(stray, timeout=timeout)
                    self._forget(stray)
                    self._renew_now.set()  # it shows what is left to do
            except Error as e:
                log(INFO, "cannot release %r yet: %s", stray.key, e)
            finally:
                self._settling.discard(stray.token)

        if (stray.token in self._settling
                or len(self._settling) >= _MAX_SETTLERS):
            return
        self._settling.add(stray.token)
        if not self.threads.try_start(job):
            # The keep-alives can spare this much time between them.
            job(self._interval / _MAX_SETTLERS)

    def _is_unowned(self, stray: Lease, timeout: float) -> bool:
        """Look up the holder of a stray, which keep-alives do not name.

        If that still waits for its response, it is told to ask again.
        """
        time.sleep(min(_LOOKUP_DELAY, timeout))
        if stray.token in self._returned or any(
            hold.lease and hold.lease.token == stray.token
            for hold in self._holds.copy().values()
        ):
            return False
        request = Request("GET", f"/v1/leases?key={quote(stray.key, safe='')}")
        response = self._transport.call(request, now() + timeout, self.check)
        for record in response.body["leases"]:
            if record.get("token") == stray.token:
                hold = self._holds.get(record["holder"].get("who", ""))
                if not hold:
                    return True
                hold.overdue = True
                return bool(hold.lease and hold.lease.token != stray.token)
        return False  # if it remains, the next keep-alive lists it again


@atexit.register
def _close_unused() -> None:
    """Keep the cluster from reporting a clean exit as an expired session."""
    deadline = now() + GRACE
    for ref in _unclosed.copy():
        if session := ref():
            session.close_at_exit(deadline)
