"""Random calls and faults, under which a key never has two holders."""

import asyncio
import itertools
import random
import time
from contextlib import contextmanager, suppress
from unittest import mock
from urllib.error import HTTPError

import miwnode.aio

from .cluster import FULL, PATIENCE, background, eventually
from .relay import HANG, RelayCase, lose, response

SECONDS = 30 if FULL else 8
LIMITS = {"a": 1, "b": 1, "c": 1, "d": 1, "e": 1, "f": 1, "slots": 3}


def late(_, forward):
    time.sleep(random.uniform(0, 2))
    return forward()


def slow(_, forward):
    reply = forward()
    time.sleep(random.uniform(0, 1))
    return reply


def twice(body, forward):
    background(late, body, forward)
    return forward()


def cut(_, forward):
    return forward()[:-5]


FAULTS = [late, slow, twice, cut, lose, HANG, response(502)]


@mock.patch.multiple("miwnode._transport", _MAX_WAIT=2, _NEXT_WAIT_AFTER=1.5)
@mock.patch.multiple("miwnode._batch", _MIN_PAUSE=0.05, _MAX_PAUSE=0.2)
class ExclusionTest(RelayCase):
    def setUp(self):
        super().setUp()
        self.inside, self.tokens, self.violations = {}, {}, []
        self.end = time.monotonic() + SECONDS

    def calls(self):
        while time.monotonic() < self.end:
            key = random.choice(list(LIMITS))
            timeout = random.choice([0, 0, 0.01, 0.3, 2])
            yield key, {"limit": LIMITS[key], "timeout": timeout}

    @contextmanager
    def work(self, client, lease):
        """Check lease against every other lease under which work runs."""
        inside = self.inside.setdefault(lease.key, {})
        inside[lease] = client
        for other, owner in inside.copy().items():
            # Within a client, even a lost lease excludes the next.
            if other is not lease and (
                    owner is client or other.valid and lease.valid):
                self.violations.append((lease, other))
        tokens = self.tokens.setdefault(lease.key, [])
        newest = max(tokens[-5:], default=0)
        if lease.valid and lease.token <= newest:
            self.violations.append((lease, newest))
        tokens.append(lease.token)
        try:
            yield random.choice([0, 0, 0, 0.001, 0.02, 0.2])
        finally:
            del inside[lease]

    def thread(self, client):
        for key, options in self.calls():
            with suppress(
                miwnode.LeaseHeldError, miwnode.LeaseLostError,
                miwnode.UnavailableError,
            ), client.lease(key, **options) as lease:
                with self.work(client, lease) as seconds:
                    time.sleep(seconds)
            time.sleep(0.002)

    async def tasks(self, client):
        async def lock(key, options):
            async with client.lease(key, **options) as lease:
                with self.work(client, lease) as seconds:
                    await asyncio.sleep(seconds)

        async def task():
            for call in self.calls():
                with suppress(
                    miwnode.LeaseHeldError, miwnode.LeaseLostError,
                    miwnode.UnavailableError, asyncio.TimeoutError,
                ):
                    await asyncio.wait_for(
                        lock(*call), random.choice([0.002, 0.02, 9, 9, 9]))
                await asyncio.sleep(0.002)

        await asyncio.gather(*(task() for _ in range(6)))

    def held(self):
        return self.node.call("GET", "/v1/leases")["leases"]

    def test_random_faults(self):
        self.relay.fault = lambda path: (
            random.random() < 0.05 and random.choice(FAULTS))
        clients = [self.client(ttl=10), self.client(ttl=10)]
        aio = miwnode.aio.Client(self.relay.url, ttl=10)
        self.addCleanup(aio._client.close)
        # These keep the sessions open, which would otherwise end every stray.
        for i, client in enumerate([*clients, aio._client]):
            client.acquire(f"bystander{i}")
        workers = [background(asyncio.run, self.tasks(aio))] + [
            background(self.thread, client) for client in clients * 6]
        time.sleep(SECONDS / 2)
        for record in itertools.islice(self.held(), 1):
            with suppress(HTTPError):  # it has ended
                self.node.call(
                    "POST", "/v1/leases/revoke", key=record["key"],
                    token=record["token"])
        for worker in workers:
            worker.result(SECONDS + PATIENCE)
        self.relay.fault = lambda path: None
        self.assertEqual(self.violations, [])
        self.assertTrue(self.tokens and self.relay.count("/batch"))
        eventually("no stray is left", lambda: all(
            record["key"].startswith("bystander") for record in self.held()))
