"""The asyncio client. A blocking client's threads do its I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from .. import _client, _lease
from .._acquire import Acquisition
from .._config import Path
from .._errors import LeaseHeldError
from .._time import now
from ._bridge import Bridge
from ._lease import Lease, LeaseBlock, task_stack
from ._member import Joining, Member, Work, check_async


class Client:
    """A client of one cluster. All arguments are as in miwnode.Client."""

    def __init__(
        self,
        addrs: Path | Sequence[Path] | None = None,
        *,
        token: str | None = None,
        token_file: Path | None = None,
        tls_ca: Path | None = None,
        timeout: float | None = None,
        ttl: float = 10,
        name: str | None = None,
        watch: bool | None = None,
    ) -> None:
        self._client = _client.Client(
            addrs, token=token, token_file=token_file, tls_ca=tls_ca,
            timeout=timeout, ttl=ttl, name=name, watch=watch)

    def lease(
        self, key: str, *, timeout: float | None = None, min_hold: float = 0,
        stall_timeout: float | None = None, limit: int = 1,
    ) -> LeaseBlock:
        """Hold a lease during an async with block.

        When the lease says should_stop, the block is cancelled, and its end
        raises LeaseLostError or StalledError, or ClosedError after close. Any
        other cancellation takes precedence.
        """
        return LeaseBlock(lambda: self.acquire(
            key, timeout=timeout, min_hold=min_hold,
            stall_timeout=stall_timeout, limit=limit))

    async def acquire(
        self, key: str, *, timeout: float | None = None, min_hold: float = 0,
        stall_timeout: float | None = None, limit: int = 1,
    ) -> Lease:
        """Wait for the lease on key. A cancelled call leaves no grant.

        The caller must watch the lease and release it: it cancels nothing.
        """
        bridge, stack = Bridge(self._client), task_stack()
        began = now()
        while True:
            acquisition = Acquisition(
                self._client._local()[1], key, timeout, min_hold,
                stall_timeout, limit, stack, bridge.check)
            lease = await _acquire(acquisition, bridge)
            if lease.valid:
                return Lease(lease, bridge, acquisition)
            await bridge.clean_up(lease.release)  # lost in a busy loop
            if timeout is not None:
                timeout, began = max(0, began + timeout - now()), now()

    async def try_acquire(
        self, key: str, *, min_hold: float = 0,
        stall_timeout: float | None = None, limit: int = 1,
    ) -> Lease | None:
        """Acquire a key or slot that is free, or return None."""
        try:
            return await self.acquire(
                key, timeout=0, min_hold=min_hold, stall_timeout=stall_timeout,
                limit=limit)
        except LeaseHeldError:
            return None

    async def put_group(
        self, group: str, workloads: Iterable[str] | Mapping[str, float], *,
        assigner: str = "sticky",
    ) -> None:
        """Create a group, or replace its workloads and settings."""
        bridge = Bridge(self._client)
        await bridge.call(lambda: self._client._put_group(
            group, workloads, assigner, bridge.check))

    def join(
        self,
        group: str,
        work: Work,
        *,
        workloads: Iterable[str] | None = None,
        capacity: float = 0,
        rejoin: bool = True,
        stall_timeout: float | None = None,
    ) -> Joining:
        """Join an existing group, and run work in a task for each grant.

        Use the result with async with, or await it. A task is cancelled when
        its lease says should_stop, which is released once the task has ended.
        """
        check_async(work)

        def new_member() -> Member:
            bridge = Bridge(self._client)
            return Member(bridge, work, lambda execute: self._client._member(
                group, execute, workloads, capacity, rejoin, stall_timeout,
                bridge.check))

        return Joining(new_member)

    async def close(self) -> None:
        """End all waits, cancel all work, and stop renewing all leases."""
        self._client.close()

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        await self.close()


async def _acquire(acquisition: Acquisition, bridge: Bridge) -> _lease.Lease:
    """Run an acquisition, in a thread unless a batch completes it."""
    try:
        if item := acquisition.start():
            await bridge.wait(item)
            if lease := acquisition.poll():
                return lease
        return await bridge.call(acquisition.wait)
    except BaseException as e:
        bridge.cancel()
        # A coroutine that is destroyed cannot wait: the session gives up.
        if not (acquisition.ended or isinstance(e, GeneratorExit)):
            await bridge.clean_up(acquisition.abandon)
        raise
