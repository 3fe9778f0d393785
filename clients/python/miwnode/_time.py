"""The lease clock, and durations as the API writes them."""

from __future__ import annotations

import math
import re
import sys
import time

from ._errors import ConfigError

# Python's timeouts stand still during a suspend, so waits look at now() this
# often. They also look at the flags that ask them to end, which a signal
# handler can therefore set without a lock.
POLL = 0.1

_UNITS = {
    "ns": 1e-9, "us": 1e-6, "µs": 1e-6, "μs": 1e-6, "ms": 1e-3,
    "s": 1, "m": 60, "h": 3600, "d": 86400,
}
_TERM = r"(\d+\.?\d*|\.\d+)(" + "|".join(_UNITS) + ")"


def now() -> float:
    """Return the time on a clock that keeps running during a suspend."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    elif sys.platform == "darwin" and hasattr(time, "CLOCK_MONOTONIC"):
        return time.clock_gettime(time.CLOCK_MONOTONIC)
    else:
        return time.monotonic()


def next_poll(deadline: float) -> float:
    """Return how long a wait that ends at deadline may block."""
    return max(0.0, min(POLL, deadline - now()))


def deadline_after(timeout: float | None) -> float:
    return math.inf if timeout is None else now() + timeout


def check_seconds(name: str, value: float) -> float:
    if not isinstance(value, (int, float)) or not 0 <= value < math.inf:
        raise ConfigError(
            f"{name} is {value!r}: it must be a finite number of seconds "
            "that is not negative")
    return value


def parse_duration(name: str, text: str) -> float:
    if not re.fullmatch(rf"\+?(?:{_TERM})+", text):
        raise ConfigError(
            f"{name} is {text!r}: it must be a duration with a unit "
            "(ms, s, m, h or d), such as 10s")
    return sum(float(n) * _UNITS[unit] for n, unit in re.findall(_TERM, text))


def format_duration(seconds: float) -> str:
    return f"{math.ceil(seconds * 1000)}ms"
