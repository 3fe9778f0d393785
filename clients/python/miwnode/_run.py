"""The work on one grant of a group."""

from __future__ import annotations

import threading
from collections.abc import Callable
from logging import ERROR

from ._deferred import defers, is_deferred
from ._errors import ConfigError, LeaseLostError
from ._failure import describe, log
from ._fork import before_thread_exit
from ._lease import Lease
from ._stall import StallWatcher, thread_stack

RESTART_AFTER = 1.0


class Run:
    """Whoever executes the work must call finish after it has ended."""

    def __init__(
        self, lease: Lease, stalls: StallWatcher,
        on_finish: Callable[[Run], None],
    ) -> None:
        self.lease = lease
        self.stalls = stalls
        self.finished = False
        self._on_finish = on_finish

    def fail(self, error: BaseException) -> None:
        """Record an exception, unless it only says that the lease is lost."""
        lease = self.lease
        must_stop = lease._stalled or not lease.valid
        if not (must_stop and issubclass(type(error), LeaseLostError)):
            lease._failure = lease._failure or describe(error)
            log(ERROR, "workload %r failed", lease.key, exc_info=error)

    def finish(self) -> None:
        self.lease.release()
        self._on_finish(self)
        self.finished = True


def check_blocking(work: object) -> None:
    if not callable(work) or defers(work):
        raise ConfigError(
            f"work is {work!r}: it must be a plain function without yield; "
            "miwnode.aio.Client runs async functions")


class RunThread(threading.Thread):
    def __init__(self, run: Run, work: Callable[[Lease], object]) -> None:
        super().__init__(name=f"miwnode-{run.lease.key}", daemon=True)
        self._run = run
        self._work = work

    def run(self) -> None:
        lease = self._run.lease
        try:
            while not lease.should_stop:
                self._call_work(lease)
                lease.wait(RESTART_AFTER)
        except BaseException as e:
            self._run.fail(e)
        finally:
            self._run.finish()
            before_thread_exit()

    def _call_work(self, lease: Lease) -> None:
        with self._run.stalls.watch(lease, thread_stack()):
            result = self._work(lease)
        if is_deferred(result, self._work):
            raise TypeError(
                f"the work returned a {type(result).__name__} object, which "
                "nothing runs: pass a plain function, or use miwnode.aio")
