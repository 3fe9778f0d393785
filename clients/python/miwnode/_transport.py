"""Requests that fail over between nodes."""

from __future__ import annotations

import json
import queue
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field

from ._config import Config
from ._errors import AuthError, ConfigError, Error, UnavailableError
from ._http import JSON, Exchange, Node
from ._time import format_duration, next_poll, now

HEDGE_AFTER = 0.5  # without a response, before another node is called too
RETRY_AFTER = 0.2  # before a node that failed is called again
_MAX_WAIT = 365 * 86400


@dataclass
class Request:
    """A request that is harmless if it is applied twice, or late.

    None needs an Idempotency-Key, of which a cluster keeps a limited number.
    """

    method: str
    path: str
    body: JSON = field(default_factory=dict)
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
        self.nodes = [Node(addr, config.tls) for addr in config.addrs]
        self.preferred = self.nodes[0]  # the node that responded last

    def call(
        self, request: Request, deadline: float,
        check: Callable[[], None] = lambda: None,
    ) -> Response:
        """Send a request until a node accepts or refuses it.

        It raises UnavailableError at the deadline. It calls check regularly,
        which can raise an exception to end the call.
        """
        return _Call(self, request, deadline).run(check)


class _Call:
    """The attempts of one request.

    A node that hangs cannot be told from a slow cluster, so an attempt stays
    open while the next one starts, and the first response counts.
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
        # The time of sending, and the API token that was sent.
        self._open: dict[Exchange, tuple[float, str | None]] = {}
        self._results: queue.SimpleQueue[tuple[Exchange, JSON | Error]] = (
            queue.SimpleQueue())
        self._rejected: set[Node] = set()  # the settings do not suit these
        self._error: Error | None = None

    def run(self, check: Callable[[], None]) -> Response:
        try:
            while now() < self._deadline:
                check()
                if node := self._next_node():
                    self._start(node)
                try:
                    exchange, result = self._results.get(
                        timeout=next_poll(self._deadline))
                except queue.Empty:
                    continue
                sent, token = self._open.pop(exchange)
                if isinstance(result, Error):
                    self._failed(exchange.node, token, result)
                    continue
                self._transport.preferred = exchange.node
                return Response(result, sent)
        finally:
            for exchange in self._open:
                exchange.abort()
        addrs = ", ".join(node.addr.text for node in self._due)
        raise UnavailableError(
            str(self._error or f"no response in time from {addrs}")
        ) from self._error

    def _next_node(self) -> Node | None:
        if now() < self._hedge_at:
            return None
        nodes = list(self._due)
        if not self._request.overdue():
            # Keep-alives make another node the preferred one if this hangs.
            busy = {exchange.node for exchange in self._open}
            if self._transport.preferred in busy:
                return None
            nodes = [node for node in nodes if node not in busy]
        due = [node for node in nodes if self._due[node] <= now()]
        return min(due, key=self._due.__getitem__) if due else None

    def _start(self, node: Node) -> None:
        request, config = self._request, self._transport.config
        # Leave the node time to report why it failed.
        timeout = max(0.1, min(config.timeout, self._deadline - now() - 0.3))
        body = request.body
        if request.wait_until is not None:
            wait = max(0, min(request.wait_until - now(), _MAX_WAIT - 60))
            body = {**body, "wait": format_duration(wait)}
            timeout = wait + 1 if wait else timeout
        target = f"{request.path}?timeout={format_duration(timeout)}"
        data = json.dumps(body).encode()
        headers = {"Content-Type": "application/json"}
        if token := config.token:
            headers["Authorization"] = f"Bearer {token}"
        exchange = Exchange(node)

        def attempt() -> None:
            result: JSON | Error
            try:
                result = exchange.run(
                    request.method, target, data, headers, timeout + 1)
            except Error as e:
                result = e
            self._results.put((exchange, result))

        sent = now()
        self._open[exchange] = sent, token
        self._hedge_at = sent + request.hedge_after
        silent = sum(e.node is node for e in self._open)
        self._due[node] = sent + request.hedge_after * 2 ** silent
        threading.Thread(
            target=attempt, name="miwnode-request", daemon=True).start()

    def _failed(self, node: Node, token: str | None, error: Error) -> None:
        """Schedule the next attempt, or raise an error that is final."""
        config = self._transport.config
        if isinstance(error, (AuthError, ConfigError)):
            with suppress(ConfigError):
                config.reload_token()  # it may have been rotated
            if config.token == token:
                self._rejected.add(node)
            if len(self._rejected) == len(self._due):
                raise error
        elif not isinstance(error, UnavailableError):
            self._transport.preferred = node
            raise error
        self._error = error
        self._hedge_at = 0.0
        self._due[node] = now() + RETRY_AFTER
