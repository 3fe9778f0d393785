"""Requests that fail over between nodes."""

from __future__ import annotations

import json
import math
import queue
import threading
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field

from ._config import Config
from ._errors import (
    AuthError,
    ConfigError,
    Error,
    LeaseHeldError,
    UnavailableError,
)
from ._fork import Origin
from ._http import JSON, Exchange, Node, authorization
from ._pacing import MAX_PAUSE, MIN_PAUSE, Backoff, jitter, shorten
from ._threads import Threads
from ._time import format_duration, next_poll, now

HEDGE_AFTER = 0.5  # without a response, before another node is called too
_MAX_COPIES = 4  # in flight at once, unless there are more addresses

# Proxies cut a silent request, so a long wait is a series of requests. They
# overlap, which keeps the place in the key's queue.
_MAX_WAIT = 20.0
_NEXT_WAIT_AFTER = 15.0
_MAX_TIMEOUT = 24.0

_POOL_ATTEMPTS = 3  # in quick succession, to get past a pool's hung node
_POOL_RECOVERY = 30.0  # how long a pool is assumed to have that node

_MAX_MOVE_PAUSE = 600.0  # between two moves while every node is crowded
# A watch takes a thread and a connection, so only this many members have one.
_MAX_MEMBER_WATCHES = 64


@dataclass
class Request:
    """A request that is harmless if it is sent twice, or arrives late."""

    method: str
    path: str
    body: JSON = field(default_factory=dict)
    headers: dict[str, str] = field(default_factory=dict)
    hedge_after: float = HEDGE_AFTER
    # For an acquire that queues: when it gives up, and whether its response
    # is overdue. Until then, a silent node is not a hung one.
    wait_until: float | None = None
    overdue: Callable[[], bool] = lambda: True
    # For a keep-alive: the time until it is too late for a lease.
    left: Callable[[], float] | None = None


@dataclass
class Response:
    body: JSON
    sent: float  # no later than the request that it answers


class Transport:
    """The nodes of a cluster. It is safe for concurrent use."""

    def __init__(self, config: Config) -> None:
        self.config = config
        self.origin = Origin()
        tls = config.new_tls_context()
        self.nodes = [Node(addr, tls) for addr in config.addrs]
        self.preferred = self.nodes[0]  # the first that a call tries
        # A single URL may be a load balancer.
        self.is_pool = (
            len(self.nodes) == 1 and self.preferred.addr.scheme != "unix")
        self.overtaken_at = -math.inf  # when a later attempt last won
        self.latency = 0.0  # of the last response or slow failure
        self.repeat_after = 0.0  # a cluster with many sessions asks for it
        self.late_until = 0.0  # in the future while a keep-alive is late
        self.member_watches = threading.Semaphore(_MAX_MEMBER_WATCHES)
        self.threads = Threads()
        self._stay_until = self._move_pause = 0.0

    def avoid_crowding(self, crowded: bool) -> None:
        """Prefer the next address if a keep-alive reports a crowded node."""
        if now() < self._stay_until or len(self.nodes) == 1:
            return
        if not crowded:
            self._move_pause = 0
            return
        self._move_pause = min(max(4 * self._move_pause, 1), _MAX_MOVE_PAUSE)
        self._stay_until = now() + jitter(self._move_pause)
        node = self.preferred
        self.preferred = self.nodes[
            (self.nodes.index(node) + 1) % len(self.nodes)]
        node.close_idle()  # it counts a client until that disconnects

    def call(
        self, request: Request, deadline: float,
        check: Callable[[], None] = lambda: None,
    ) -> Response:
        """Send a request until a node accepts or refuses it.

        It raises UnavailableError at the deadline. It calls check regularly,
        which can raise an exception to end the call.
        """
        return _Call(self, request, deadline).run(check)


@dataclass
class _Attempt:
    sent: float
    token: str | None  # the API token
    copy_at: float  # until then, no silent address gets another attempt
    wait: float = 0
    partial: bool = False  # the call waits longer than this attempt

    def needs_successor(self) -> bool:
        return self.partial and now() >= self.sent + _NEXT_WAIT_AFTER


class _Call:
    """The attempts of one request.

    A node that hangs cannot be told from a slow cluster, so an attempt stays
    open while the next one starts, and the first response counts. If no
    thread can start, the caller's thread makes short attempts in turn.

    Copies add to the load of a slow cluster. They become rare once every
    address has been tried, responses have been slow or the cluster has many
    sessions. They become frequent again only shortly before the deadline.
    """

    def __init__(
        self, transport: Transport, request: Request, deadline: float,
    ) -> None:
        self._transport = transport
        self._request = request
        self._deadline = deadline
        first = transport.nodes.index(transport.preferred)
        order = transport.nodes[first:] + transport.nodes[:first]
        self._due = dict.fromkeys(order, 0.0)  # when each may be called again
        self._first = order[0]
        self._left = request.left or (lambda: deadline - now())
        self._backoff: dict[Node, Backoff] = defaultdict(Backoff)
        self._failures = 0
        self._hedge_at = 0.0
        self._open: dict[Exchange, _Attempt] = {}
        self._silent: set[Node] = set()  # no result since their last attempt
        self._timeouts = 0  # of attempts in the caller's thread
        self._results: queue.SimpleQueue[tuple[Exchange, JSON | Error]] = (
            queue.SimpleQueue())
        self._rejected: set[Node] = set()  # the settings do not suit these
        self._error: Error | None = None

    def run(self, check: Callable[[], None]) -> Response:
        try:
            while now() < self._deadline:
                check()
                self._transport.origin.check()
                node, start_at = self._next_attempt()
                if now() >= start_at and self._results.empty():
                    self._start(node)
                    start_at = self._hedge_at
                try:
                    exchange, result = self._results.get(
                        timeout=next_poll(min(start_at, self._deadline)))
                except queue.Empty:
                    continue
                if not (attempt := self._open.pop(exchange, None)):
                    continue  # it was replaced
                self._silent.discard(exchange.node)
                self._measure(attempt, isinstance(result, UnavailableError))
                if isinstance(result, Error):
                    self._failed(exchange.node, attempt, result)
                    continue
                self._prefer(exchange.node)
                return Response(result, attempt.sent)
        finally:
            for exchange in self._open:
                exchange.abort()
        addrs = ", ".join(node.addr.text for node in self._due)
        raise UnavailableError(
            str(self._error or f"no response in time from {addrs}")
        ) from self._error

    def _measure(self, attempt: _Attempt, failed: bool) -> None:
        """Record what the end of an attempt shows about the nodes."""
        took = now() - attempt.sent
        if not attempt.wait and (
                not failed or took > self._request.hedge_after):
            self._transport.latency = took
        if not failed and took < self._request.hedge_after and any(
                a.sent < attempt.sent and not a.wait
                for a in self._open.values()):
            self._transport.overtaken_at = now()

    def _prefer(self, node: Node) -> None:
        if node is not self._first:  # or it could undo avoid_crowding
            self._transport.preferred = node

    def _next_attempt(self) -> tuple[Node, float]:
        """Return where the next attempt goes and when, which may be never."""
        preferred, attempts = self._transport.preferred, self._busy()
        busy = [exchange.node for exchange in attempts]
        # Another connection to a socket would reach the same process.
        nodes = [
            node for node in self._due
            if node not in busy or node.addr.scheme != "unix"]
        if not self._request.overdue():
            # Keep-alives make another node the preferred one if this hangs.
            enough = _POOL_ATTEMPTS if self._pool_hangs() else 1
            nodes = [node for node in nodes if busy.count(node) < enough]
            if preferred not in nodes:
                nodes = []
            elif not self._error:
                nodes = [preferred]
        copy_at = self._open[attempts[-1]].copy_at if attempts else 0
        times = [
            (node, max(
                self._hedge_at, self._due[node],
                copy_at if node in self._silent else 0))
            for node in sorted(nodes, key=self._due.__getitem__)]
        return min(times, key=lambda t: t[1], default=(preferred, math.inf))

    def _busy(self) -> list[Exchange]:
        """Return the attempts that are not about to end, oldest first."""
        return [
            exchange for exchange, attempt in self._open.items()
            if not attempt.needs_successor()]

    def _pool_hangs(self) -> bool:
        return self._transport.is_pool and (
            now() < self._transport.overtaken_at + _POOL_RECOVERY)

    def _after_silence(self, factor: int) -> float:
        """Return when an attempt that starts now has been silent too long."""
        transport, left = self._transport, self._left()
        least, asked = self._request.hedge_after, transport.repeat_after
        pause = factor * least
        if transport.is_pool and self._request.left:
            # It can choose its hung node several times in a row.
            least, asked, left = least / 2, asked / 2, left * 2 / 3
        elif factor > 1 and not transport.is_pool:
            # In a large cluster, one last attempt must do.
            least = max(least, min(asked, left - least / 4))
        if not self._pool_hangs():
            pause = max(pause, asked)
        elif self._request.left:
            pause = shorten(pause, left / 2, least / 2)
        pause = min(max(pause, 2 * transport.latency), MAX_PAUSE + asked)
        # Without jitter, a round-robin pool could give every attempt to the
        # same node.
        return now() + jitter(shorten(pause, left, least))

    def _start(self, node: Node) -> None:
        transport, busy = self._transport, self._busy()
        if len(busy) >= max(_MAX_COPIES, len(self._due)):
            # If the cluster is only slow, the oldest gets the first response.
            busy[1].abort()
            del self._open[busy[1]]
        self._silent.add(node)
        self._due[node] = began = now()
        self._hedge_at = copy_at = self._after_silence(1)
        copies = len(busy) + 1
        if not (transport.is_pool and copies < _POOL_ATTEMPTS
                or self._pool_hangs()):
            copy_at = self._after_silence(2 ** min(copies, _MAX_COPIES))
        # The idle connections may lead to the node that is silent.
        silent = any(exchange.node is node for exchange in busy)
        exchange = Exchange(node, new_connection=silent or self._timeouts > 0)
        if transport.threads.try_start(self._prepare(exchange, copy_at)):
            return
        # The limit grows with each round, in case the cluster is only slow.
        rounds = self._timeouts // max(len(self._due), 2)
        hedge_after = jitter(self._request.hedge_after)
        limit = max(0.1, min(
            hedge_after * (1 + rounds), self._deadline - now()))
        self._prepare(exchange, copy_at, limit)()
        self._timeouts += now() >= began + hedge_after

    def _prepare(
        self, exchange: Exchange, copy_at: float, limit: float = math.inf,
    ) -> Callable[[], None]:
        """Open an attempt of at most limit, and return what sends it."""
        request, config = self._request, self._transport.config
        attempt = self._open[exchange] = _Attempt(now(), config.token, copy_at)
        # Leave the node time to report why it failed.
        timeout = max(0.1, min(
            config.timeout, _MAX_TIMEOUT, self._deadline - now() - 0.3))
        body = request.body
        if request.wait_until is not None:
            left = max(0, request.wait_until - now())
            attempt.wait = min(left, _MAX_WAIT, limit / 2)
            attempt.partial = attempt.wait < left
            body = {**body, "wait": format_duration(attempt.wait)}
            timeout = attempt.wait + 1 if left else timeout
        mark = "&" if "?" in request.path else "?"
        target = f"{request.path}{mark}timeout={format_duration(timeout)}"
        data = b"" if request.method == "GET" else json.dumps(body).encode()
        headers = {"Content-Type": "application/json", **request.headers}
        headers.update(authorization(attempt.token))

        def send() -> None:
            result: JSON | Error
            try:
                result = exchange.run(
                    request.method, target, data, headers,
                    min(timeout + 1, limit))
            except Error as e:
                result = e
            self._results.put((exchange, result))

        return send

    def _failed(self, node: Node, attempt: _Attempt, error: Error) -> None:
        """Schedule the next attempt, or raise an error that is final."""
        config = self._transport.config
        if isinstance(error, LeaseHeldError) and attempt.partial:
            self._error = None
            self._rejected.discard(node)
            self._backoff.clear()
            return
        if isinstance(error, (AuthError, ConfigError)):
            with suppress(ConfigError):
                config.reload_token()  # it may have been rotated
            # A proxy's refusal may end before the earlier request does.
            queued = any(a.needs_successor() for a in self._open.values())
            if config.token == attempt.token and not queued:
                self._rejected.add(node)
            if len(self._rejected) == len(self._due):
                raise error
        elif not isinstance(error, UnavailableError):
            self._prefer(node)
            raise error
        self._error = error
        self._pause_after(node, attempt, error._retry_after)

    def _pause_after(
        self, node: Node, attempt: _Attempt, retry_after: float,
    ) -> None:
        """Delay the next attempt at a node that has failed.

        If the cluster is large or overloaded, only a keep-alive repeats rounds
        of all addresses. Other calls continue with one attempt at a time.
        """
        asked, keep_alive = self._transport.repeat_after, self._request.left
        # A large cluster's pauses are long, and one node of a pool may fail.
        self._failures += 1
        if keep_alive and asked and self._transport.is_pool and (
                self._failures % 2):
            self._due[node] = self._hedge_at = 0.0
            return
        sparing = (
            not keep_alive and node in self._backoff and asked + retry_after)
        pause = self._backoff[node].next(attempt.sent)
        pause = shorten(
            max(pause + asked if sparing else pause, retry_after, asked / 2),
            self._left(), min(MIN_PAUSE, self._request.hedge_after))
        if not keep_alive and retry_after < self._left():
            pause = max(pause, retry_after)
        self._due[node] = now() + jitter(pause)
        self._hedge_at = self._due[node] if sparing else 0.0
