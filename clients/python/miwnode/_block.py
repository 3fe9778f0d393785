"""The result of Client.lease."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import TracebackType
from typing import Any, TypeVar, cast

from ._deferred import defers, is_deferred
from ._errors import ConfigError
from ._lease import Lease

F = TypeVar("F", bound=Callable[..., Any])

_ADVICE = (
    "take the lease inside the function that does the work, with miwnode.aio "
    "if that is async")


class LeaseBlock:
    """Holds a lease during a with block, or during each call of a function."""

    def __init__(self, acquire: Callable[[], Lease]) -> None:
        self._acquire = acquire
        self._block = _hold(acquire)

    def __enter__(self) -> Lease:
        return self._block.__enter__()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._block.__exit__(kind, error, trace)

    def __call__(self, function: F) -> F:
        if defers(function):
            raise ConfigError(
                f"cannot decorate {function!r}: it is async or has a yield, "
                f"so its body would run without the lease; {_ADVICE}")

        @functools.wraps(function)
        def call(*args: object, **kwargs: object) -> object:
            with _hold(self._acquire):
                result = function(*args, **kwargs)
            if is_deferred(result, function):
                if inspect.iscoroutine(result):
                    result.close()  # or it warns that it was never awaited
                raise TypeError(
                    f"{function!r} returned {result!r}, which would run "
                    f"without the lease; {_ADVICE}")
            return result

        return cast(F, call)


@contextmanager
def _hold(acquire: Callable[[], Lease]) -> Iterator[Lease]:
    # If Ctrl-C skips __exit__, the generator's finalizer releases the lease.
    lease = acquire()
    try:
        yield lease
        if not lease._released and not lease._origin.forked:
            lease.check()
    finally:
        try:
            lease.release()
        except BaseException:  # Ctrl-C may have come before it began
            lease.release()
            raise
