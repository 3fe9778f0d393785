"""Describes and logs failures without trusting the application's code."""

from __future__ import annotations

import logging
import threading
from contextlib import suppress

MAX_FAILURE = 512  # a node keeps no more

_logger = logging.getLogger("miwnode")


def describe(error: BaseException) -> str:
    """Return a text that is not empty, even if the error's methods raise."""
    with suppress(BaseException):
        if text := str.strip(repr(error))[:MAX_FAILURE]:
            return text
    return f"{type(error).__name__} (it cannot be printed)"


def log(
    level: int, message: str, *args: object,
    exc_info: BaseException | None = None,
) -> None:
    """Log a record. A handler or filter that raises ends no thread."""
    # Only the main thread gets the exceptions of signal handlers.
    main = threading.current_thread() is threading.main_thread()
    with suppress(Exception if main else BaseException):
        _logger.log(level, message, *args, exc_info=exc_info, stacklevel=2)
