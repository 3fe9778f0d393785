"""Sends the acquires and releases of concurrent callers together.

A batch is one short attempt at the preferred node. A request that gets no
final result from it takes its own route, with that route's retries and
failover, so no call depends on batches.
"""

from __future__ import annotations

import json
import queue
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from logging import DEBUG

from ._errors import APIError, AuthError, Error, UnavailableError
from ._failure import log
from ._http import JSON, Exchange, Node, node_error
from ._time import next_poll, now
from ._transport import HEDGE_AFTER, Transport
from ._wakeup import Wakeup

_SENDER_IDLE = 1.0  # how long the sender waits for another batch
_MAX_YIELDS = 4  # to other threads, before a batch is sent
# A batch stays below the 1 MB that nginx accepts by default.
_MAX_ITEMS, _MAX_ITEM_BYTES = 256, 2048
# The first and the longest time without batches after one has failed.
_MIN_PAUSE, _MAX_PAUSE = 1.0, 60.0


class Item:
    """A request in a batch. Its caller waits for it until deadline."""

    def __init__(self, kind: str, text: str, deadline: float) -> None:
        self.kind = kind
        self.text = text
        self.deadline = deadline
        self.done = False
        # If it is done and has neither, it must take its own route.
        self.body: JSON | None = None
        self.error: Error | None = None
        self._wakeup = Wakeup()
        self.on_done: Callable[[], None] = lambda: None  # must not block

    def wait(self, check: Callable[[], None]) -> JSON | None:
        """Return the response or raise its error. None means neither."""
        while not self.done and now() < self.deadline:
            if not self._wakeup.wait(next_poll(self.deadline)):
                check()
        if self.error:
            raise self.error
        return self.body

    def finish(self) -> None:
        self.done = True
        self._wakeup.set()
        self.on_done()


class Batcher:
    """Its own thread sends one batch at a time, while the next one fills.

    Callers neither send nor take a lock, so one that is interrupted delays no
    other, and a signal handler may be a caller.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._callers: set[object] = set()
        self._queue: queue.SimpleQueue[Item] = queue.SimpleQueue()
        self._sending = threading.Lock()  # held by the sender
        self._pause = self._paused_until = 0.0

    def submit(
        self, caller: object, kind: str, body: JSON, deadline: float,
    ) -> Item | None:
        """Queue a request, or return None if it should take its own route.

        It does so if it is the only one. The caller must call leave when its
        request has ended, on either route.
        """
        self._callers.add(caller)
        if len(self._callers) == 1 or (began := now()) < self._paused_until:
            return None
        text = json.dumps({kind: body})
        if len(text) > _MAX_ITEM_BYTES:
            return None
        # The other half of the time is for its own route.
        patience = min(2 * self._timeout(), (deadline - began) / 2)
        item = Item(kind, text, began + patience)
        self._queue.put(item)
        if not (self._sending.locked()
                or self._transport.threads.try_start(self._serve)):
            self._fail(_MIN_PAUSE)
        return item

    def leave(self, caller: object) -> None:
        self._callers.discard(caller)

    def _timeout(self) -> float:
        transport = self._transport
        return min(
            max(HEDGE_AFTER, 2 * transport.latency, transport.repeat_after),
            transport.config.timeout / 2)

    def _serve(self) -> None:
        """Send batches while there are any, unless another thread does."""
        while self._sending.acquire(blocking=False):
            try:
                while items := self._gather():
                    self._send([i for i in items if now() < i.deadline])
                    for item in items:
                        item.finish()
            finally:
                self._sending.release()
            if self._queue.empty():  # or else its caller relies on this thread
                return

    def _gather(self) -> list[Item]:
        """Return the next batch, with the callers that are ready to run."""
        try:
            items = [self._queue.get(timeout=_SENDER_IDLE)]
        except queue.Empty:
            return []
        for _ in range(_MAX_YIELDS):
            time.sleep(0)
            if not (more := self._take(_MAX_ITEMS - len(items))):
                break
            items += more
        return items

    def _take(self, limit: int) -> list[Item]:
        items: list[Item] = []
        with suppress(queue.Empty):
            while len(items) < limit:
                items.append(self._queue.get_nowait())
        return items

    def _send(self, items: list[Item]) -> None:
        transport, began = self._transport, now()
        if not items or began < self._paused_until or transport.origin.forked:
            return
        node, timeout = transport.preferred, self._timeout()
        body = '{"items":[%s]}' % ",".join(item.text for item in items)
        try:
            results = Exchange(node).post(
                "/v1/batch", body, transport.config.token, 2 * timeout,
                timeout).get("results")
            if not isinstance(results, list) or len(results) != len(items):
                raise APIError("", "the results do not match the items")
        except Error as e:
            log(DEBUG, "batch failed: %s", e)
            if not isinstance(e, (UnavailableError, AuthError)):
                self._fail(_MAX_PAUSE)  # as when a proxy refuses the route
            elif now() >= self._paused_until:
                self._fail(2 * self._pause)
            return
        self._pause = 0
        for item, result in zip(items, results):
            _record(node, item, result)

    def _fail(self, pause: float) -> None:
        """Send all requests to their own routes for a while."""
        self._pause = min(max(pause, _MIN_PAUSE), _MAX_PAUSE)
        self._paused_until = now() + self._pause
        for item in self._take(self._queue.qsize()):
            item.finish()


def _record(node: Node, item: Item, result: JSON) -> None:
    """Give item its result, if that is whole and every node would give it."""
    with suppress(LookupError, TypeError):
        status, body = result["status"], result["body"]
        if status != 200:
            error = node_error(node.addr, status, body)
            if not isinstance(error, (UnavailableError, AuthError)):
                item.error = error
        elif body["revision"] > 0 and (
                ("token" in body) == (item.kind == "acquire")):
            item.body = body
