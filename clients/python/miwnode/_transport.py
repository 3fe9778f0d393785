"""Requests that fail over between nodes."""

from __future__ import annotations

import json
import math
import queue
import random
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
from ._http import JSON, Exchange, Node
from ._threads import Threads
from ._time import format_duration, next_poll, now

HEDGE_AFTER = 0.5  # without a response, before another node is called too
RETRY_AFTER = 0.2  # before a node that failed is called again

# Proxies cut a silent request, so a long wait is a series of requests. They
# overlap, which keeps the place in the key's queue.
_MAX_WAIT = 20.0
_NEXT_WAIT_AFTER = 15.0
_MAX_TIMEOUT = 24.0

_POOL_ATTEMPTS = 3  # in flight at once, to get past a pool's hung node
_POOL_RECOVERY = 30.0  # how long a pool is assumed to have that node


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


@dataclass
class Response:
    body: JSON
    sent: float  # no later than the request that it answers


class Transport:
    """The nodes of a cluster. It is safe for concurrent use."""

    def __init__(self, config: Config) -> None:
        self.config = config
        self.origin = Origin()
        self.nodes = [Node(addr, config.tls) for addr in config.addrs]
        self.preferred = self.nodes[0]  # the node that responded last
        # A single URL may be a load balancer.
        self.is_pool = (
            len(self.nodes) == 1 and self.preferred.addr.scheme != "unix")
        self.overtaken_at = -math.inf  # when a later attempt last won
        self.threads = Threads()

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
    wait: float = 0
    partial: bool = False  # the call waits longer than this attempt

    def needs_successor(self) -> bool:
        return self.partial and now() >= self.sent + _NEXT_WAIT_AFTER


class _Call:
    """The attempts of one request.

    A node that hangs cannot be told from a slow cluster, so an attempt stays
    open while the next one starts, and the first response counts. If no
    thread can start, the caller's thread makes short attempts in turn.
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
        self._hedge_at = 0.0
        self._open: dict[Exchange, _Attempt] = {}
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
                if node := self._next_node():
                    self._start(node)
                try:
                    exchange, result = self._results.get(
                        timeout=next_poll(self._deadline))
                except queue.Empty:
                    continue
                attempt = self._open.pop(exchange)
                if any(a.sent < attempt.sent and not a.wait
                       for a in self._open.values()):
                    self._transport.overtaken_at = now()
                if isinstance(result, Error):
                    self._failed(exchange.node, attempt, result)
                    continue
                self._transport.preferred = exchange.node
                return Response(result, attempt.sent)
        finally:
            for exchange in self._open:
                exchange.abort()
        addrs = ", ".join(node.addr.text for node in self._due)
        raise UnavailableError(
            str(self._error or f"no response in time from {addrs}")
        ) from self._error

    def _next_node(self) -> Node | None:
        if now() < self._hedge_at or not self._results.empty():
            return None
        nodes = list(self._due)
        if not self._request.overdue():
            # Keep-alives make another node the preferred one if this hangs.
            busy = self._busy_nodes()
            enough = self._parallel_waits()
            if busy.count(self._transport.preferred) >= enough:
                return None
            nodes = [node for node in nodes if busy.count(node) < enough]
            if self._transport.preferred in nodes and not self._error:
                nodes = [self._transport.preferred]
        due = [node for node in nodes if self._due[node] <= now()]
        return min(due, key=self._due.__getitem__) if due else None

    def _busy_nodes(self) -> list[Node]:
        """Return the node of each attempt that is not about to end."""
        return [
            exchange.node for exchange, attempt in self._open.items()
            if not attempt.needs_successor()]

    def _parallel_waits(self) -> int:
        """Return how many requests should wait at one address."""
        transport = self._transport
        hung = now() < transport.overtaken_at + _POOL_RECOVERY
        return _POOL_ATTEMPTS if transport.is_pool and hung else 1

    def _start(self, node: Node) -> None:
        hedge_after = self._request.hedge_after
        if self._transport.is_pool:
            # At a fixed interval, a round-robin pool can give every attempt to
            # the same node.
            hedge_after *= random.SystemRandom().uniform(0.5, 1)
        silent = self._busy_nodes().count(node) + 1
        eager = self._transport.is_pool and silent < _POOL_ATTEMPTS
        self._hedge_at = now() + hedge_after
        self._due[node] = now() + hedge_after * (1 if eager else 2 ** silent)
        # The idle connections may lead to the node that is silent.
        exchange = Exchange(
            node, new_connection=silent > 1 or self._timeouts > 0)
        if self._transport.threads.try_start(self._prepare(exchange)):
            return
        # The limit grows with each round, in case the cluster is only slow.
        rounds = self._timeouts // max(len(self._due), 2)
        limit = max(0.1, min(
            hedge_after * (1 + rounds), self._deadline - now()))
        self._prepare(exchange, limit)()
        self._timeouts += now() >= self._hedge_at

    def _prepare(
        self, exchange: Exchange, limit: float = math.inf,
    ) -> Callable[[], None]:
        """Open an attempt of at most limit, and return what sends it."""
        request, config = self._request, self._transport.config
        attempt = self._open[exchange] = _Attempt(now(), config.token)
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
        if attempt.token:
            headers["Authorization"] = f"Bearer {attempt.token}"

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
            self._transport.preferred = node
            raise error
        self._error = error
        self._hedge_at = 0.0
        self._due[node] = now() + RETRY_AFTER
