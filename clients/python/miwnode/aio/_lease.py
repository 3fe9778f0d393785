"""A lease for coroutines, and the block that it cancels."""

from __future__ import annotations

import asyncio
import traceback
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from .. import _lease
from .._acquire import Acquisition
from .._errors import LeaseLostError
from .._stall import Stack, thread_stack
from ._bridge import Bridge, loop_local, poll
from ._scope import CancelScope, current_task


class Lease:
    """Like miwnode.Lease, but the methods that block are coroutines.

    Any event loop may call them. The lease is renewed only until the loop that
    acquired it closes.
    """

    def __init__(
        self, lease: _lease.Lease, bridge: Bridge,
        acquisition: Acquisition | None = None,
    ) -> None:
        self.key = lease.key
        self.token = lease.token
        self.workload = lease.workload
        self.slot = lease.slot
        self._lease = lease
        self._origin = lease._origin
        self._bridge = bridge
        self._acquisition = acquisition  # None if a group has granted it
        self._stopped = bridge.loop.create_future()
        self._task = asyncio.current_task()  # the one that does the work
        self._cancel_work: Callable[[], object] = lambda: None
        self._timer = bridge.loop.call_soon(self._watch)
        lease._on_stop = lambda: bridge.post(self._watch)

    def __repr__(self) -> str:
        return repr(self._lease)

    @property
    def valid(self) -> bool:
        """Whether this holder is certainly the only one."""
        return self._lease.valid

    @property
    def remaining(self) -> float:
        """The seconds for which the lease stays valid without a renewal."""
        return self._lease.remaining

    @property
    def should_stop(self) -> bool:
        """Whether the work should end."""
        return self._lease.should_stop

    def heartbeat(self) -> None:
        """Report progress, for stall_timeout."""
        self._lease.heartbeat()

    def add_load(self, n: float) -> None:
        """Record n units of work, for balancing. Any thread may call it."""
        self._lease._load.add(n)

    def check(self) -> None:
        """Raise LeaseLostError if the lease is invalid or the work stalled."""
        self._lease.check()

    async def checkpoint(self, value: bytes) -> None:
        """Store up to 64 KiB durably, for this and later holders of the key.

        A cancelled call may still store its value, but never replaces that of
        a later call.
        """
        lease = self._lease
        async with self._write_lock():
            await self._bridge.call_apart(
                lambda check: lease._checkpoints.write(lease, value, check))

    async def delete_checkpoint(self) -> None:
        """Delete the stored value, if any. It is ordered like checkpoint."""
        lease = self._lease
        async with self._write_lock():
            await self._bridge.call_apart(
                lambda check: lease._checkpoints.delete(lease, check))

    async def last_checkpoint(self) -> bytes | None:
        """Return the value that a holder of the key stored last, or None."""
        return await self._bridge.call_apart(
            lambda check: self._lease._checkpoints.read(self._lease, check))

    async def wait(self, timeout: float | None = None) -> bool:
        """Sleep until should_stop or the timeout, and return should_stop."""
        if self._origin.forked:
            return self.should_stop
        if asyncio.get_running_loop() is self._bridge.loop:
            await asyncio.wait([self._stopped], timeout=timeout)
        else:
            await asyncio.sleep(0)  # other tasks run even without a wait
            await poll(lambda: self.should_stop, timeout)
        return self.should_stop

    async def release(self) -> None:
        """Give up the lease, even if cancelled. The work must have stopped."""
        if self._origin.forked:  # the loop and the threads are the parent's
            return
        if asyncio.current_task() is self._task:  # it knows that it must stop
            self._cancel_work = lambda: None
        acquisition = self._acquisition
        if acquisition and (item := acquisition.start_release()):
            try:
                await self._bridge.wait(item)
            except asyncio.CancelledError:
                await self._bridge.clean_up(self._lease.release)
                raise
            if acquisition.poll_release():
                return
        await self._bridge.clean_up(self._lease.release)

    def _write_lock(self) -> asyncio.Lock:
        """Return the lock that keeps a loop's checkpoints in call order."""
        return loop_local(self, asyncio.Lock)

    def _is_lost(self) -> bool:
        return not self.valid and not self._lease._released

    def _watch(self) -> None:
        """Cancel the work in time, whatever the session's thread is doing."""
        self._timer.cancel()
        if not self.should_stop:
            self._timer = self._bridge.loop.call_later(
                self.remaining - self._lease._stop_budget, self._watch)
        elif not self._stopped.done():
            self._stopped.set_result(None)
            self._cancel_work()


class LeaseBlock:
    """The context manager of Client.lease."""

    def __init__(self, acquire: Callable[[], Awaitable[Lease]]) -> None:
        self._acquire = acquire
        self._entered = False

    async def __aenter__(self) -> Lease:
        if self._entered:
            raise RuntimeError("call client.lease again for each block")
        self._entered = True
        self._lease = await self._acquire()
        self._scope = CancelScope(self._lease._is_lost)
        self._lease._cancel_work = self._scope.cancel
        return self._lease

    async def __aexit__(
        self, kind: object, error: BaseException | None, trace: object,
    ) -> None:
        lease = self._lease
        try:
            if self._scope.close(error):
                lease.check()
                lease._bridge.check()
                raise LeaseLostError(
                    f"gave up the lease on {lease.key!r}: it could not be "
                    "renewed in time, or a transfer asked for it") from error
            if error is None and not (
                    lease._lease._released or lease._origin.forked):
                lease.check()
        finally:
            await lease.release()


def task_stack() -> Stack:
    """Return the Stack of the current task."""
    task, of_thread = current_task(), thread_stack()

    def stack() -> list[traceback.FrameSummary]:
        coroutine: Any = task.get_coro()
        if getattr(coroutine, "cr_running", False):  # it blocks the loop
            return of_thread()
        frames = []
        with suppress(AttributeError):  # the last one awaits a future
            while frame := coroutine.cr_frame:
                frames.append((frame, frame.f_lineno))
                coroutine = coroutine.cr_await
        return traceback.StackSummary.extract(iter(frames))

    return stack
