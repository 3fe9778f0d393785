"""Repeats a cancellation that did not stop the work.

Before Python 3.12, asyncio.wait_for drops a cancellation if its result is
ready, which it always is for a consumer with a backlog. Cancelling blindly
would not stop that consumer, and would interrupt the cleanup of other work.
So this module examines what the tasks are waiting for.
"""

from __future__ import annotations

import asyncio
import gc
import inspect
import sys
from collections.abc import Callable, Iterator
from logging import ERROR
from typing import Any
from weakref import WeakKeyDictionary

from .._failure import log
from .._time import now

MESSAGE = "miwnode: the work on a lease must stop"

_TURNS = 8  # of the loop, for a cancellation to reach nested tasks
_INTERVAL = 0.25  # between the checks that follow

# Each cancellation cuts a sleep short, so a loop that ignores them all runs
# as often as it is cancelled.
_FAST_REPEATS = 10  # for each task, without a pause
_PAUSE = 1.0  # before each further one


class Cancellation:
    """Cancels a task, and watches it until it ends or close is called.

    lost reports whether another holder may have the lease. Work that has
    ignored the cancellation is then cancelled again too.
    """

    def __init__(
        self, task: asyncio.Task[Any], lost: Callable[[], bool],
    ) -> None:
        self._task = task
        self._lost = lost
        self._closed = False
        # The cancelled tasks, each with the future of its wait_for then.
        self._waits: dict[asyncio.Task[Any], asyncio.Future[Any] | None] = {}
        # How often each task was cancelled again, and when last.
        self._repeats: WeakKeyDictionary[
            asyncio.Task[Any], tuple[int, float]] = WeakKeyDictionary()

    def start(self) -> None:
        self._task.cancel(MESSAGE)
        if sys.version_info < (3, 11):
            self._waits = {t: _wait_for(t) for t in _tree(self._task)}
        self._add_cancelled_tasks()
        self._task.get_loop().call_soon(self._check, _TURNS)

    def close(self) -> None:
        self._closed = True
        self._waits.pop(self._task, None)

    def _add_cancelled_tasks(self) -> None:
        if sys.version_info >= (3, 11):
            for task in _tree(self._task):
                if task.cancelling():
                    self._waits.setdefault(task, _wait_for(task))

    def _check(self, turns: int) -> None:
        running = not self._closed and not self._task.done()
        overdue = running and not turns and self._lost()
        if running:
            self._add_cancelled_tasks()
        # The children of a gather can outlive the task that awaited it.
        self._waits = {t: f for t, f in self._waits.items() if not t.done()}
        for task in self._waits:
            if ((overdue or self._dropped(task)) and self._due(task)
                    and not any(map(_handles_cancellation, _tree(task)))):
                self._repeat(task)
                turns = _TURNS
        if turns and self._waits:
            self._task.get_loop().call_soon(self._check, turns - 1)
        elif running:
            self._task.get_loop().call_later(_INTERVAL, self._check, 0)

    def _dropped(self, task: asyncio.Task[Any]) -> bool:
        future = self._waits[task]
        return (future is not None and future.done() and not future.cancelled()
                and _wait_for(task) is not future)

    def _due(self, task: asyncio.Task[Any]) -> bool:
        count, last = self._repeats.get(task, (0, 0))
        return count < _FAST_REPEATS or now() >= last + _PAUSE

    def _repeat(self, task: asyncio.Task[Any]) -> None:
        count, _ = self._repeats.get(task, (0, 0))
        self._repeats[task] = count + 1, now()
        if count == _FAST_REPEATS:
            log(ERROR, "the work on a lease must stop, but ignores its "
                "cancellation; let CancelledError propagate, which a bare "
                "except does not: %s", repr(task))
        if sys.version_info >= (3, 11):
            task.uncancel()  # it is still the same request
        task.cancel(MESSAGE)
        future = self._waits[task] = _wait_for(task)
        if future is not None and not _has_started(future):
            future.cancel(MESSAGE)  # or else its result may be ready again


def _has_started(future: asyncio.Future[Any]) -> bool:
    code = future.get_coro() if isinstance(future, asyncio.Task) else None
    return (inspect.iscoroutine(code)
            and inspect.getcoroutinestate(code) != inspect.CORO_CREATED)


def _calls(task: asyncio.Task[Any]) -> Iterator[object]:
    """Yield the coroutine of a task, the one that it awaits, and so on."""
    call: object = task.get_coro()
    while call is not None:
        yield call
        if inspect.iscoroutine(call):
            call = call.cr_await
        elif inspect.isasyncgen(call):
            call = call.ag_await
        elif inspect.isgenerator(call):
            call = call.gi_yieldfrom
        else:  # a wrapper, such as the result of __anext__
            call = next((
                c for c in gc.get_referents(call)
                if inspect.iscoroutine(c) or inspect.isasyncgen(c)), None)


def _variables(
    task: asyncio.Task[Any], module: str, function: str,
) -> dict[str, Any]:
    """Return the variables of the task's innermost call of a function."""
    found: dict[str, Any] = {}
    for call in _calls(task):
        frame = getattr(call, "cr_frame", None)
        if (frame and frame.f_code.co_name == function
                and frame.f_globals.get("__name__") == module):
            found = frame.f_locals
    return found


def _wait_for(task: asyncio.Task[Any]) -> asyncio.Future[Any] | None:
    """Return the future that task awaits in a wait_for of before 3.12."""
    variables = _variables(task, "asyncio.tasks", "wait_for")
    return variables.get("fut") if "waiter" in variables else None


def _tree(task: asyncio.Task[Any]) -> list[asyncio.Task[Any]]:
    """Return task, and the tasks to which it passes a cancellation."""
    seen: set[object] = set()
    pending: list[object] = [task]
    while pending:
        if (future := pending.pop()) in seen:
            continue
        seen.add(future)
        pending += getattr(future, "_children", ())  # of a gather
        if isinstance(future, asyncio.Task):
            group = _variables(future, "asyncio.taskgroups", "__aexit__")
            pending += getattr(group.get("self"), "_tasks", ())
            pending += getattr(future, "_fut_waiter", None), _wait_for(future)
    return [t for t in seen if isinstance(t, asyncio.Task) and not t.done()]


def _handles_cancellation(task: asyncio.Task[Any]) -> bool:
    """Report whether task is cleaning up, as in a finally clause."""
    # A suspended coroutine refers to the exception that it is handling.
    return any(
        isinstance(referent, asyncio.CancelledError)
        for referent in gc.get_referents(*_calls(task)))
