"""Releases a lease that an executor has acquired for a caller who is gone.

Cancelling asyncio.to_thread(client.acquire, key) does not stop the thread, and
its result is dropped. Any other lease stays held without a reference to it,
because the program may rely on that.
"""

from __future__ import annotations

import sys
from types import FrameType

from ._lease import Lease


class _Unclaimed(Lease):
    """Shares the state of a lease. Its first use makes it a plain Lease."""

    def __getattribute__(self, name: str) -> object:
        if not name.startswith("_"):
            object.__setattr__(self, "__class__", Lease)
        return object.__getattribute__(self, name)

    def __repr__(self) -> str:  # asyncio's debug mode prints results
        return "<Lease {key!r} token={token}>".format_map(self.__dict__)

    def __del__(self) -> None:
        self._abandoned = True  # a finalizer must not block


def guard(lease: Lease) -> Lease:
    """Return what acquire should return for lease."""
    frame: FrameType | None = sys._getframe()
    while frame and frame.f_globals.get("__package__") == __package__:
        frame = frame.f_back
    caller = frame.f_globals.get("__name__") if frame else None
    if caller != "concurrent.futures.thread":
        return lease
    result = object.__new__(_Unclaimed)
    result.__dict__ = lease.__dict__
    return result
