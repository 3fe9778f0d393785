"""Cancels a block of a task, and tells that from other cancellations.

Tasks count their cancellations since Python 3.11. Before that, the scope
examines the exception, and private attributes that no longer change.
"""

from __future__ import annotations

import asyncio
import sys
import traceback
from collections.abc import Callable
from typing import Any
from weakref import WeakKeyDictionary

from ._cancellation import MESSAGE, Cancellation

# The open scopes that have cancelled each task, as in Task.cancelling.
_cancelling: WeakKeyDictionary[asyncio.Task[Any], int] = WeakKeyDictionary()


def current_task() -> asyncio.Task[Any]:
    task = asyncio.current_task()
    if task is None:
        raise RuntimeError("miwnode.aio must be used in an asyncio task")
    return task


class CancelScope:
    """The code that the current task runs from now until close."""

    def __init__(self, lost: Callable[[], bool]) -> None:
        self.cancelled = False
        self._task = current_task()
        self._cancellation = Cancellation(self._task, lost)
        self._closed = False
        self._before = self._requests()
        self._handling = sys.exc_info()[1]
        self._merged = False  # with another cancellation, into one exception
        self._gathering = False  # gather may drop the message

    def cancel(self) -> None:
        """Cancel the block. Only a callback of the loop may call it."""
        if self._closed or self.cancelled:
            return
        self.cancelled = True
        if sys.version_info < (3, 11):
            _cancelling[self._task] = self._requests() + 1
            self._gathering = not getattr(
                self._awaited()[-1], "_cancel_requested", True)
            self._note_pending()
            self._task.get_loop().call_soon(self._note_pending)
        self._cancellation.start()

    def close(self, error: BaseException | None) -> bool:
        """Report whether error is a cancellation by this scope alone."""
        self._closed = True
        self._cancellation.close()
        if not self.cancelled:
            return False
        if sys.version_info >= (3, 11):
            self._task.uncancel()
        else:
            _cancelling[self._task] -= 1
            if self._merged or self._has_other_cancellation(error):
                return False
        return (isinstance(error, asyncio.CancelledError)
                and self._requests() <= self._before)

    def _requests(self) -> int:
        if sys.version_info >= (3, 11):
            return self._task.cancelling()
        else:
            return _cancelling.get(self._task, 0)

    def _awaited(self) -> list[object]:
        """Return the task, the future that it awaits, and so on."""
        chain: list[object] = [self._task]
        while (future := getattr(chain[-1], "_fut_waiter", None)) not in (
                None, *chain):
            chain.append(future)
        return chain

    def _note_pending(self) -> None:
        futures = self._awaited()
        self._merged |= any(
            getattr(task, "_must_cancel", False)
            and getattr(task, "_cancel_message", None) != MESSAGE
            for task in (*futures, *getattr(futures[-1], "_children", ())))

    def _has_other_cancellation(self, error: BaseException | None) -> bool:
        """Search error and its contexts for one that is not by a scope."""
        marked = []
        while (isinstance(error, asyncio.CancelledError)
               and error is not self._handling):
            if error.args or not _is_from_child(error):
                marked.append(error.args == (MESSAGE,))
            error = error.__context__
        return not all(marked) and not (self._gathering and len(marked) == 1)


def _is_from_child(error: BaseException) -> bool:
    """Report whether error only repeats the cancellation of an awaited task.

    That one is its context then, and none of its own frames has caught it.
    """
    context = error.__context__
    if not isinstance(context, asyncio.CancelledError):
        return False
    caught_in = context.__traceback__ and context.__traceback__.tb_frame
    return all(
        frame is not caught_in
        for frame, _ in traceback.walk_tb(error.__traceback__))
