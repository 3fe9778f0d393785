"""Calls between an event loop and the threads of the blocking client."""

from __future__ import annotations

import asyncio
import concurrent.futures
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, TypeVar
from weakref import WeakValueDictionary

from .._batch import Item
from .._checkpoints import MAX_CALLS
from .._client import Client
from .._errors import ClosedError
from .._time import deadline_after, next_poll, now

T = TypeVar("T")


class _Mailbox:
    """Brings callbacks from other threads to the loop that creates it."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._callbacks: deque[Callable[[], object]] = deque()
        self._waking = False

    def post(self, callback: Callable[[], object]) -> None:
        """Run callback in the loop. Any thread may call it."""
        self._callbacks.append(callback)
        # A wakeup for each callback would fill the pipe through which the loop
        # also receives signals.
        if not self._waking:
            self._waking = True
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._run_callbacks)

    def _run_callbacks(self) -> None:
        self._waking = False
        while self._callbacks:
            self._loop.call_soon(self._callbacks.popleft())


_by_loop: WeakValueDictionary[
    tuple[asyncio.AbstractEventLoop, object], Any] = WeakValueDictionary()


def loop_local(key: object, new: Callable[[], T]) -> T:
    """Return the running loop's object for key. It lasts while it is in use.

    The locks and futures of asyncio work only on one loop.
    """
    entry = asyncio.get_running_loop(), key
    value: T = _by_loop.get(entry) or _by_loop.setdefault(entry, new())
    return value


def _mailbox() -> _Mailbox:
    return loop_local(_Mailbox, _Mailbox)


class Bridge:
    """Serves one call, lease or member, which belongs to the running loop.

    post reaches that loop. The coroutines work on any.
    """

    def __init__(self, client: Client) -> None:
        self.loop = asyncio.get_running_loop()
        self._client = client
        self._threads = client._local()[0].threads
        self._cancelled = False
        self.post = _mailbox().post

    def check(self) -> None:
        """Raise ClosedError if the blocking client should give up."""
        self._client._check()
        self._check_cancelled()

    def cancel(self) -> None:
        """Make check fail."""
        self._cancelled = True

    def _check_cancelled(self) -> None:
        if self._cancelled or self.loop.is_closed():
            raise ClosedError("the call was cancelled, or its loop closed")

    async def wait(self, item: Item) -> None:
        """Wait until a batch has served item, or until its deadline."""
        loop, mailbox = asyncio.get_running_loop(), _mailbox()
        done = loop.create_future()

        def wake() -> None:
            if not done.done():
                done.set_result(None)

        item.on_done = lambda: mailbox.post(wake)
        if not item.done:
            timer = loop.call_later(item.deadline - now(), wake)
            try:
                await done
            finally:
                timer.cancel()

    async def call(self, function: Callable[[], T]) -> T:
        """Call function in a thread.

        A cancellation makes check fail, and waits for function.
        """
        job, done, result = self._prepare(function)
        self._threads.start(job)
        try:
            await done.wait()
        except asyncio.CancelledError:
            self.cancel()
            await wait_to_end(done.wait)
            raise
        return result.result()

    async def call_apart(
        self, function: Callable[[Callable[[], None]], T],
    ) -> T:
        """Like call, but a cancellation does not end the lease or member.

        function gets a check that fails only if this call is cancelled.
        """
        # A call that waits here needs no thread.
        async with loop_local(self, lambda: asyncio.Semaphore(MAX_CALLS)):
            own = Bridge(self._client)
            return await own.call(lambda: function(own._check_cancelled))

    async def clean_up(self, function: Callable[[], None]) -> None:
        """Call function to its end, even if cancelled or out of threads."""
        job, done, result = self._prepare(function)
        if not self._threads.try_start(job):
            job()
        await wait_to_end(done.wait)
        result.result()

    def _prepare(self, function: Callable[[], T]) -> tuple[
        Callable[[], None], asyncio.Event, concurrent.futures.Future[T],
    ]:
        done, mailbox = asyncio.Event(), _mailbox()
        result: concurrent.futures.Future[T] = concurrent.futures.Future()

        def job() -> None:
            try:
                result.set_result(function())
            except BaseException as e:
                result.set_exception(e)
            mailbox.post(done.set)

        return job, done, result


async def poll(done: Callable[[], bool], timeout: float | None = None) -> None:
    """Sleep until done reports true, or until the timeout."""
    deadline = deadline_after(timeout)
    while not done() and now() < deadline:
        await asyncio.sleep(next_poll(deadline))


async def wait_to_end(wait: Callable[[], Awaitable[object]]) -> None:
    """Call wait until it returns, and only then raise any cancellation."""
    cancelled = None
    while True:
        try:
            await wait()
            break
        except asyncio.CancelledError as e:
            cancelled = e
    if cancelled:
        raise cancelled
