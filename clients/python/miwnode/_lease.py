"""A lease, and the local deadline that bounds it."""

from __future__ import annotations

from collections.abc import Callable

from ._checkpoints import Checkpoints
from ._counter import Counter
from ._errors import LeaseLostError, StalledError
from ._fork import Origin
from ._time import deadline_after, now
from ._wakeup import Wakeup


class Lease:
    """One grant of a key. Any thread may use it.

    key is the key, and token the fencing token to send with every write.
    workload is the name of the workload if a group granted the lease.
    With a limit above 1, slot tells the holders apart and key is KEY#SLOT.
    Otherwise slot is 0.

    The properties read the clock, so they are right at once after a pause or
    a suspend. A lease that has become invalid never becomes valid again.

    In a forked child, an inherited lease is invalid and says should_stop. Its
    checkpoint calls raise LeaseLostError, and the end of its block does
    nothing. Pass token to the child, and check the lease in the parent.
    """

    _checkpoints: Checkpoints  # set by the session

    def __init__(
        self, key: str, token: int, workload: str, deadline: float,
        stop_budget: float,
    ) -> None:
        self.key = key
        self.token = token
        self.workload = workload
        self.slot = 0
        self._revision = 0  # a keep-alive from before it may lack the grant
        self._renewable = True
        self._sequence = 0  # of the last checkpoint that was sent
        self._deadline = deadline
        self._stop_budget = stop_budget
        self._origin = Origin()
        self._lost = ""  # why it is invalid; never cleared
        self._stop = False  # never cleared
        self._wake = Wakeup()  # set with _stop
        self._beaten = False  # since the stall watch last looked
        self._stalled = False
        self._load = Counter()
        self._failure = ""  # reported with the release
        self._released = False  # by the holder
        self._returned = False  # the cluster has confirmed the release
        self._abandoned = False  # no holder has received it
        self._on_stop: Callable[[], None] = lambda: None  # must not block
        self._on_release: Callable[[], None] = lambda: None

    def __repr__(self) -> str:
        return f"<Lease {self.key!r} token={self.token} valid={self.valid}>"

    @property
    def valid(self) -> bool:
        """Whether this holder is certainly the only one."""
        if self._origin.forked and not self._lost:
            self._lose("it belongs to the parent process")
            self._origin.warn_if_forked()
        elif now() >= self._deadline:
            self._lose("it could not be renewed in time")
        return not self._lost

    @property
    def remaining(self) -> float:
        """The seconds for which the lease stays valid without a renewal."""
        return max(0.0, self._deadline - now()) if self.valid else 0.0

    @property
    def should_stop(self) -> bool:
        """Whether the work should end.

        It becomes true when the lease is invalid or about to expire. It also
        does when the work has stalled, or a drain, move or transfer asks for
        it; then the lease stays valid while the work finishes.
        """
        if self.remaining <= self._stop_budget:
            self._ask_to_stop()
        return self._stop

    def heartbeat(self) -> None:
        """Report progress, for stall_timeout. It only sets a flag."""
        self._beaten = True

    def add_load(self, n: float) -> None:
        """Record n units of work, such as rows, requests or seconds.

        All workloads of a group must use the same unit. The default assigner
        then evens out the measured loads instead of the number of workloads.
        Call it with 0 while there is nothing to do: a workload that reports
        nothing keeps its last load for an hour, and then counts as average.
        It only adds to a counter, and ignores a negative or non-finite n.
        Outside a group, or in a forked child, it has no effect.
        """
        self._load.add(n)

    def check(self) -> None:
        """Raise LeaseLostError unless the lease is valid.

        If the work has stalled, it raises the subclass StalledError.
        """
        if self._stalled:
            raise StalledError(f"the work on {self.key!r} {self._failure}")
        self._check_valid()

    def checkpoint(self, value: bytes) -> None:
        """Store up to 64 KiB durably, for this and later holders of the key.

        It works while the lease is valid, even after should_stop, and then
        raises LeaseLostError. Success counts as a heartbeat. After an error
        the value may still be stored, but never replaces that of a later call.
        """
        self._checkpoints.write(self, value, lambda: None)

    def delete_checkpoint(self) -> None:
        """Delete the stored value, if any. It is ordered like checkpoint."""
        self._checkpoints.delete(self, lambda: None)

    def last_checkpoint(self) -> bytes | None:
        """Return the value that a holder of the key stored last, or None."""
        return self._checkpoints.read(self, lambda: None)

    def _check_valid(self) -> None:
        if not self.valid:
            raise LeaseLostError(
                f"lost the lease on {self.key!r}: {self._lost}")

    def wait(self, timeout: float | None = None) -> bool:
        """Sleep until should_stop or the timeout, and return should_stop."""
        deadline = deadline_after(timeout)
        while not self.should_stop and now() < deadline:
            # After a suspend, the session's thread ends this wait.
            until = min(deadline, self._deadline - self._stop_budget)
            if self._wake.wait(max(0, until - now())):
                self._ask_to_stop()  # wakes the next waiter
        return self.should_stop

    def release(self) -> None:
        """Give up the lease, even a lost one. The work must have stopped.

        If the cluster cannot be reached, the lease expires instead. A second
        call does nothing, and so does a call in a forked child.
        """
        try:
            self._release()
        except BaseException:  # Ctrl-C must not leave it half done
            self._release()
            raise

    def _release(self) -> None:
        if self._origin.forked:
            self._lose("it was released")
        else:
            self._vacate()
            self._on_release()

    def _vacate(self) -> None:
        """Record that no work runs under the lease."""
        self._lose("it was released")
        self._released = True

    def _lose(self, reason: str) -> None:
        self._lost = self._lost or reason
        self._ask_to_stop()

    def _ask_to_stop(self) -> None:
        if not self._stop:
            self._stop = True
            self._on_stop()
            self._on_stop = lambda: None  # it may refer to this lease
        self._wake.set()

    def _extend(self, deadline: float) -> None:
        # Reading the properties first makes a deadline that has passed final.
        if self._renewable and (not self.should_stop or self.valid):
            self._deadline = max(self._deadline, deadline)
