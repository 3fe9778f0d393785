"""Releases a lease that an executor has acquired for a cancelled caller.

Cancelling asyncio.to_thread(client.acquire, key) does not stop the thread, and
its result is dropped. Any other lease stays held without a reference to it,
because the program may rely on that.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from types import FrameType

from ._lease import Lease

_EXECUTOR = "concurrent.futures.thread"


class _Unclaimed(Lease):
    """Shares the state of a lease. Its first use makes it a plain Lease."""

    _cancelled: Callable[[], bool]

    def __getattribute__(self, name: str) -> object:
        if not name.startswith("_"):
            object.__setattr__(self, "__class__", Lease)
        return object.__getattribute__(self, name)

    def __repr__(self) -> str:  # asyncio's debug mode prints results
        return "<Lease {key!r} token={token}>".format_map(self.__dict__)

    def __del__(self) -> None:
        self._abandoned = self._cancelled()  # a finalizer must not block


def guard(lease: Lease) -> Lease:
    """Return what acquire should return for lease."""
    frame: FrameType | None = sys._getframe()
    while frame and frame.f_globals.get("__package__") == __package__:
        frame = frame.f_back
    cancelled = _cancellation(_job(frame))
    if not cancelled:
        return lease
    result = object.__new__(_Unclaimed)
    result.__dict__ = lease.__dict__
    result._cancelled = cancelled
    return result


def _job(caller: FrameType | None) -> object:
    """Return the future of the executor's job, if caller is the executor.

    Since Python 3.14, the frame with the future calls a job through another.
    """
    while caller and caller.f_globals.get("__name__") == _EXECUTOR:
        if future := getattr(caller.f_locals.get("self"), "future", None):
            return future
        caller = caller.f_back
    return None


def _cancellation(job: object) -> Callable[[], bool] | None:
    """Return the method cancelled of the asyncio future that awaits job.

    No public API leads there. If the private one changes, this returns None,
    and the lease stays held.
    """
    for callback in getattr(job, "_done_callbacks", ()):
        if getattr(callback, "__module__", "") == "asyncio.futures":
            variables = inspect.getclosurevars(callback).nonlocals
            return getattr(variables.get("destination"), "cancelled", None)
    return None
