"""Recognizes functions whose body runs only after their call has returned.

A lease that is held during such a call does not cover the body.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager


def defers(function: Callable[..., object]) -> bool:
    """Report whether function is async or has a yield.

    It does not look into a wrapper, which may run such a function to its end.
    """
    while isinstance(function, functools.partial):
        function = function.func
    return any(
        inspect.iscoroutinefunction(code)
        or inspect.isgeneratorfunction(code)
        or inspect.isasyncgenfunction(code)
        for code in (function, type(function).__call__))


def is_deferred(result: object, function: Callable[..., object]) -> bool:
    """Report whether the result of function is work that has yet to run."""
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        return True
    if inspect.isawaitable(result):
        return True
    # contextlib.contextmanager hides a generator in a context manager.
    is_block = isinstance(
        result, (AbstractContextManager, AbstractAsyncContextManager))
    return is_block and defers(inspect.unwrap(function))
