"""Membership in a group, with a task for each grant."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
from collections.abc import Awaitable, Callable, Generator
from typing import Any

from .. import _member
from .._errors import ConfigError
from .._run import RESTART_AFTER, Run
from ._bridge import Bridge, poll, wait_to_end
from ._cancellation import Cancellation
from ._lease import Lease, task_stack

Work = Callable[[Lease], Awaitable[object]]

# The member whose work the current task is part of.
_working_for: contextvars.ContextVar[Member] = contextvars.ContextVar("member")


def check_async(work: object) -> None:
    """Refuse a plain function before it can block the loop."""
    if not _may_be_async(work):
        raise ConfigError(
            f"work is {work!r}: it must be an async function without yield; "
            "miwnode.Client runs plain functions")


def _may_be_async(work: object) -> bool:
    if not callable(work):
        return False
    # These are partial objects and decorated functions.
    inner = getattr(work, "func", None) or getattr(work, "__wrapped__", None)
    return (
        inspect.iscoroutinefunction(work)
        or inspect.iscoroutinefunction(type(work).__call__)
        or getattr(work, "__name__", "") == "<lambda>"
        or _may_be_async(inner))


class Member:
    """A member of a group, from Client.join.

    Its work runs on the event loop that joined, and it ends if that closes.
    Any loop may call its methods.
    """

    def __init__(
        self, bridge: Bridge, work: Work,
        new_member: Callable[[Callable[[Run], None]], _member.Member],
    ) -> None:
        self._bridge = bridge
        self._work = work
        self._context = contextvars.copy_context()
        self._tasks: set[asyncio.Task[None]] = set()  # the loop's set is weak
        self._member = new_member(lambda run: bridge.post(
            lambda: self._context.run(self._start_task, run)))
        self.group = self._member.group

    @property
    def instance_id(self) -> str:
        """The ID for miwnode drain and move. It changes with each rejoin."""
        return self._member.instance_id

    async def wait(self, timeout: float | None = None) -> bool:
        """Wait for the membership to end, and report whether it has.

        If an error ended it, wait raises that error.
        """
        if not self._member._origin.forked:
            await asyncio.sleep(0)  # other tasks run even without a wait
            await poll(self._ended, timeout)
        return self._member.wait(0) or self._ended()

    async def leave(self) -> None:
        """Cancel all work, wait until it has ended, and leave.

        It waits even if it is cancelled, but not if the work calls it.
        """
        self._member._leaving = True
        if _working_for.get(None) is not self:
            await wait_to_end(lambda: poll(self._ended))

    async def __aenter__(self) -> Member:
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        await self.leave()

    def _ended(self) -> bool:
        # The tasks of a closed loop never finish, and never run again.
        return self._member._ended() or self._bridge.loop.is_closed()

    async def _start(self) -> Member:
        try:
            await self._bridge.call(self._member._start)
        except asyncio.CancelledError:
            await self.leave()
            raise
        return self

    def _start_task(self, run: Run) -> None:
        # Unlike a finally clause, this also follows a task that never began.
        def finish(task: asyncio.Task[None]) -> None:
            self._tasks.remove(task)
            if task.cancelled() and not (
                    lease.should_stop or self._member._leaving):
                run.fail(asyncio.CancelledError("not by its lease"))
            run.finish()

        lease = Lease(run.lease, self._bridge)
        task = self._bridge.loop.create_task(
            self._run(run, lease), name=f"miwnode-{lease.key}")
        lease._task = task
        lease._cancel_work = Cancellation(task, lease._is_lost).start
        self._tasks.add(task)
        task.add_done_callback(finish)

    async def _run(self, run: Run, lease: Lease) -> None:
        _working_for.set(self)
        try:
            while not lease.should_stop and not self._member._leaving:
                with run.stalls.watch(run.lease, task_stack()):
                    result = self._work(lease)
                    if not inspect.isawaitable(result):
                        raise TypeError(
                            "the work returned nothing to await: pass an "
                            "async function")
                    await result
                await lease.wait(RESTART_AFTER)
        except (asyncio.CancelledError, GeneratorExit, KeyboardInterrupt,
                SystemExit):  # the last two may come from a signal handler
            raise
        except BaseException as e:
            run.fail(e)


class Joining:
    """The result of Client.join, for await or async with."""

    def __init__(self, new_member: Callable[[], Member]) -> None:
        self._new_member = new_member

    def __await__(self) -> Generator[Any, None, Member]:
        return self._new_member()._start().__await__()

    async def __aenter__(self) -> Member:
        self._member = await self
        return self._member

    async def __aexit__(self, *exc_info: object) -> None:
        await self._member.leave()
