"""A long poll that tells a session when to send a keep-alive early.

It is only a hint. The regular keep-alives bring the same changes, only later,
and they alone make a lease valid.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from logging import DEBUG

from ._errors import Error, UnavailableError
from ._failure import log
from ._http import Exchange, Node, authorization
from ._pacing import MIN_PAUSE, jitter, rand
from ._time import format_duration, now
from ._transport import Transport

# Below a proxy's read timeout of 10 s. A proxy that cuts a watch may take its
# node for dead, and then refuses keep-alives.
_MAX_WAIT = 8.0
_RESPONSE_GRACE = 4.0
_INTERVAL = 0.02  # the changes within it share one keep-alive
# The first and the longest pause after a drop, or a failure at every address.
_MIN_BACKOFF, _MAX_BACKOFF = 1.0, 60.0


class Watch:
    """The watch of one session, whose keep-alive thread calls its methods.

    revision returns the revision at which the session knows its leases, and
    renew requests a keep-alive.
    """

    def __init__(
        self, transport: Transport, member: bool,
        revision: Callable[[], int], renew: Callable[[], None],
    ) -> None:
        self.renewed = threading.Event()  # set after each keep-alive
        self._transport = transport
        self._slots = (
            transport.member_watches if member else threading.Semaphore())
        self._revision = revision
        self._renew = renew
        self._started = False
        self._stopped = threading.Event()
        self._exchange: Exchange | None = None

    def start(self, session_id: str) -> None:
        """Start watching if there is room, unless it has started already."""
        wanted = self._transport.config.watch and not self._started
        if wanted and self._slots.acquire(blocking=False):
            self._started = self._transport.threads.try_start(
                lambda: self._run(f"/v1/sessions/{session_id}/watch"))
            if not self._started:
                self._slots.release()

    def stop(self) -> None:
        self._stopped.set()
        self.renewed.set()
        self.abort_if_unwanted()

    def abort_if_unwanted(self) -> None:
        """End the request after stop, and while any keep-alive is late.

        A proxy that limits requests may have no room for both.
        """
        if self._exchange and (
                self._stopped.is_set() or now() < self._transport.late_until):
            self._exchange.abort()

    def _run(self, path: str) -> None:
        # These have connections of their own, because a node reserves that of
        # the keep-alives. The order spreads the watches over the nodes.
        nodes = [Node(n.addr, n.tls) for n in self._transport.nodes]
        rand.shuffle(nodes)
        pause, failures, backoff = 0.0, 0, _MIN_BACKOFF
        try:
            while not (
                    self._stopped.wait(pause)
                    or self._transport.origin.forked):
                try:
                    pause = self._watch(nodes[0], path)
                    failures, backoff = 0, _MIN_BACKOFF
                except Error as e:
                    log(DEBUG, "watch ended: %s", type(e).__name__)
                    nodes[0].close_idle()
                    nodes.append(nodes.pop(0))
                    pause, failures = jitter(MIN_PAUSE), failures + 1
                    if (failures % len(nodes) == 0 or e._retry_after
                            or now() < self._transport.late_until):
                        backoff = max(backoff, e._retry_after,
                                      2 * self._transport.repeat_after)
                        pause = jitter(backoff)
                        backoff = min(2 * backoff, _MAX_BACKOFF)
        finally:
            nodes[0].close()
            self._slots.release()

    def _watch(self, node: Node, path: str) -> float:
        """Send one watch, act on it, and return the pause before the next."""
        node.first_ip = rand.getrandbits(16)  # a name may have several nodes
        self._exchange = Exchange(node)
        self.abort_if_unwanted()
        since, began, wait = self._revision(), now(), jitter(_MAX_WAIT)
        body = self._exchange.run(
            "GET", f"{path}?since={since}&timeout={format_duration(wait)}",
            b"", authorization(self._transport.config.token),
            wait + _RESPONSE_GRACE)
        changed, responded = body.get("changed_revision"), now()
        if isinstance(changed, int) and changed > since:
            self._catch_up(changed)
        elif body["revision"] < since or responded - began < wait / 2:
            raise UnavailableError("the node is behind, or did not wait")
        # Keep-alives that are slow, as with many leases, get half of the time.
        return max(began + _INTERVAL - now(), now() - responded)

    def _catch_up(self, revision: int) -> None:
        """Request keep-alives until the session has reached revision.

        One may be in flight already, and its node may be behind the watch's.
        """
        for _ in range(3):
            self.renewed.clear()
            if self._revision() >= revision or self._stopped.is_set():
                return
            self._renew()
            self.renewed.wait()
        if self._revision() < revision:
            raise UnavailableError("no keep-alive has the reported change")
