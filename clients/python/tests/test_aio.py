"""The asyncio client on one real node."""

import asyncio
import functools
import threading
import time
from contextlib import suppress
from unittest import mock

import miwnode.aio

from .cluster import PATIENCE, Proxy, TestCase, cli, eventually


def in_loop(test):
    @functools.wraps(test)
    def run(self):
        async def main():
            loop = asyncio.get_running_loop()
            loop.run_in_executor = None  # it must not be needed
            loop.set_exception_handler(lambda _, e: errors.append(e))
            async with miwnode.aio.Client(self.node.socket, ttl=5) as client:
                self.client, self.key = client, self._testMethodName
                await asyncio.wait_for(test(self), PATIENCE)

        errors = []
        asyncio.run(main())
        self.assertEqual(errors, [])
    return run


async def until(condition):
    while not condition():
        await asyncio.sleep(0.01)


async def forever(*_):
    await asyncio.Event().wait()


async def consume(*_):
    """Await results that are always ready, like a consumer with a backlog."""
    queue = asyncio.Queue()
    while True:
        queue.put_nowait("message")
        # Without the task, Python 3.12 would never return to the loop.
        await asyncio.wait_for(asyncio.create_task(queue.get()), PATIENCE)


def lose(lease):
    """Lose a lease, and cancel its work in this turn of the loop."""
    lease._lease._lose("it was revoked")
    lease._watch()


class AsyncTest(TestCase):
    @classmethod
    def setUpClass(cls):
        [cls.node] = cls.start_nodes(1)

    async def hold(self, body):
        """Return a task that has begun to run body, and its lease."""
        async def block():
            async with self.client.lease(self.key) as lease:
                leases.append(lease)
                await body()

        leases = []
        task = asyncio.create_task(block())
        await until(lambda: leases)
        await asyncio.sleep(0.01)
        return task, leases[0]

    async def assert_ends(self, task, error):
        with self.assertRaises(error):
            await task
        self.assertEqual(self.node.lease(self.key), {})

    @in_loop
    async def test_holds_and_releases(self):
        async with self.client.lease(self.key) as lease:
            self.assertEqual(self.node.lease(self.key)["token"], lease.token)
            self.assertIsNone(await self.client.try_acquire(self.key))
            self.assertFalse(await lease.wait(0.01))
        self.assertEqual(self.node.lease(self.key), {})
        async with self.client.lease(self.key) as lease:
            await lease.release()
            self.assertTrue(await lease.wait())

    @in_loop
    async def test_revocation_cancels_the_block(self):
        with self.assertRaisesRegex(miwnode.LeaseLostError, "revoked"):
            async with self.client.lease(self.key) as lease:
                self.node.call(
                    "POST", "/v1/leases/revoke", key=self.key,
                    token=lease.token, reason="test")
                await forever()
        await asyncio.sleep(0)  # no cancellation is left

    @in_loop
    async def test_outage_cancels_the_block(self):
        proxy = Proxy(self.node, b"/keepalive")
        self.addCleanup(proxy.close)
        async with miwnode.aio.Client(proxy.url, ttl=3) as client:
            with self.assertRaisesRegex(miwnode.LeaseLostError, "renewed"):
                async with client.lease(self.key):
                    await forever()

    @in_loop
    async def test_loss_whatever_the_block_awaits(self):
        async def spin():
            while True:
                await asyncio.sleep(0)

        async def swallow():
            with self.assertRaises(asyncio.CancelledError):
                await forever()

        for name, body in {
            "spin": spin, "swallow": swallow,
            "task": lambda: asyncio.create_task(forever()),
            "gather": lambda: asyncio.gather(forever(), forever()),
            "gather all": lambda: asyncio.gather(
                forever(), asyncio.sleep(0), return_exceptions=True),
            "wait_for": lambda: asyncio.wait_for(forever(), PATIENCE),
        }.items():
            with self.subTest(name):
                task, lease = await self.hold(body)
                lose(lease)
                await self.assert_ends(task, miwnode.LeaseLostError)
            if body is not swallow:
                with self.subTest(name + ", and cancelled"):
                    task, lease = await self.hold(body)
                    lose(lease)
                    task.cancel()
                    await self.assert_ends(task, asyncio.CancelledError)

    @in_loop
    async def test_cancellation_that_wait_for_drops(self):
        async def messages():
            yield await consume()

        async def in_group():
            async with asyncio.TaskGroup() as group:
                group.create_task(consume())
                await forever()

        bodies = {
            "direct": consume, "task": lambda: asyncio.create_task(consume()),
            "gather": lambda: asyncio.gather(consume(), forever(), consume()),
            "nested": lambda: asyncio.wait_for(consume(), PATIENCE),
            "generator": lambda: messages().__anext__(),
        }
        if hasattr(asyncio, "TaskGroup"):
            bodies["group"] = in_group
        before = asyncio.all_tasks()
        for name, body in bodies.items():
            for turns in range(3):
                with self.subTest(name, turns=turns):
                    task, lease = await self.hold(body)
                    for _ in range(turns):
                        await asyncio.sleep(0)
                    lease._lease._ask_to_stop()  # it stays valid
                    await self.assert_ends(task, miwnode.LeaseLostError)
                    await until(lambda: asyncio.all_tasks() == before)

    @in_loop
    async def test_consumer_with_a_backlog_stops_and_saves_its_state(self):
        async def work(lease):
            started.set()
            with suppress(asyncio.CancelledError):
                await consume()
            await asyncio.wait_for(asyncio.sleep(0.3), PATIENCE)
            await lease.checkpoint(b"saved")
            saved.set()

        started, saved = asyncio.Event(), asyncio.Event()
        await self.client.put_group(self.key, ["a"])
        async with self.client.join(self.key, work):
            await started.wait()
        self.assertTrue(saved.is_set())

    @in_loop
    async def test_loss_cancels_again_but_not_the_cleanup(self):
        async def body():
            with suppress(asyncio.CancelledError):
                await forever()
            try:
                await forever()
            finally:
                await asyncio.wait_for(asyncio.sleep(0.4), PATIENCE)
                cleaned.set()

        cleaned = asyncio.Event()
        task, lease = await self.hold(body)
        lose(lease)
        await self.assert_ends(task, miwnode.LeaseLostError)
        self.assertTrue(cleaned.is_set())

    @in_loop
    async def test_poller_that_ignores_cancellation_does_not_spin(self):
        async def poll():
            polls.append(None)
            with suppress(asyncio.CancelledError):
                await forever()

        async def body():
            while not logs.records and len(polls) < 100:
                with suppress(asyncio.CancelledError):
                    await step()
            await forever()  # it is still cancelled again

        for name, step in {
            "direct": poll, "task": lambda: asyncio.create_task(poll()),
            "wait_for": lambda: asyncio.wait_for(poll(), PATIENCE),
        }.items():
            with self.subTest(name), self.assertLogs("miwnode") as logs:
                polls = []
                task, lease = await self.hold(body)
                began = time.monotonic()
                lose(lease)
                await self.assert_ends(task, miwnode.LeaseLostError)
                self.assertLess(len(polls), 30)
                self.assertGreaterEqual(time.monotonic() - began, 2)
                [message] = logs.output
                self.assertIn("ignores its cancellation", message)

    @in_loop
    async def test_other_cancellation_takes_precedence(self):
        async def slow_cleanup():
            try:
                await forever()
            finally:
                await forever()

        for order in ("cancel lose", "lose cancel", "cancel wait lose",
                      "lose wait cancel"):
            with self.subTest(order):
                task, lease = await self.hold(
                    slow_cleanup if "wait" in order else forever)
                for step in order.split():
                    if step == "cancel":
                        task.cancel()
                    elif step == "lose":
                        lose(lease)
                    else:
                        await asyncio.sleep(0.01)
                await self.assert_ends(task, asyncio.CancelledError)

    @in_loop
    async def test_inner_block_does_not_hide_the_loss_of_the_outer(self):
        async def nested():
            try:
                async with self.client.lease("inner") as lease:
                    inner.append(lease)
                    await forever()
            except miwnode.LeaseLostError:
                self.fail("the outer block went on")

        inner = []
        task, outer = await self.hold(nested)
        await until(lambda: inner)
        lose(inner[0])
        lose(outer)
        await self.assert_ends(task, miwnode.LeaseLostError)

    @in_loop
    async def test_repeated_cancellation_still_releases(self):
        task, _ = await self.hold(forever)
        while task.cancel():
            await asyncio.sleep(0)
        await self.assert_ends(task, asyncio.CancelledError)

    @in_loop
    async def test_cancelled_acquire_leaves_nothing(self):
        with miwnode.Client(self.node.socket) as other, other.lease(self.key):
            task = asyncio.create_task(self.client.acquire(self.key))
            await until(lambda: self.node.lease(self.key).get("waiters"))
            task.cancel()
            await asyncio.wait([task])
            self.node.wait_queued(self.key, 0)
        # This time the grant arrives before the loop runs again.
        task = asyncio.create_task(self.client.acquire(self.key))
        await asyncio.sleep(0)
        eventually("it is granted", lambda: self.node.lease(self.key))
        time.sleep(0.1)
        while task.cancel():
            await asyncio.sleep(0)
        await self.assert_ends(task, asyncio.CancelledError)

    @in_loop
    async def test_stall_names_the_coroutine(self):
        with self.assertLogs("miwnode"):
            with self.assertRaisesRegex(miwnode.StalledError, "forever"):
                async with self.client.lease(self.key, stall_timeout=0.1):
                    await forever()

    @in_loop
    async def test_group_has_no_thread_per_workload(self):
        async def work(lease):
            running.add(lease.workload)
            try:
                await forever()
            finally:
                running.remove(lease.workload)

        running, threads = set(), threading.active_count()
        await self.client.put_group(self.key, map(str, range(100)))
        async with self.client.join(self.key, work, stall_timeout=600):
            await until(lambda: len(running) == 100)
            self.assertLess(threading.active_count(), threads + 20)
            await self.client.put_group(self.key, ["7"])
            await until(lambda: running == {"7"})
        self.assertEqual(running, set())

    @in_loop
    async def test_workload_is_released_only_after_its_cleanup(self):
        async def work(lease):
            started.set()
            try:
                await forever()
            finally:
                stopping.set()
                await finish.wait()

        async def serve():
            async with self.client.join(self.key, work) as member:
                await member.wait()

        started, stopping, finish = (asyncio.Event() for _ in range(3))
        await self.client.put_group(self.key, ["a"])
        task = asyncio.create_task(serve())
        await started.wait()
        task.cancel()
        await stopping.wait()
        task.cancel()
        await asyncio.sleep(0.3)
        held = self.node.lease(f"{self.key}/a") and not task.done()
        finish.set()
        self.assertTrue(held)
        await self.assert_ends(task, asyncio.CancelledError)
        self.assertEqual(self.node.lease(f"{self.key}/a"), {})

    @in_loop
    async def test_failures_are_reported(self):
        async def fail(lease):
            raise errors[lease.workload]

        errors = {"OSError": OSError, "Cancelled": asyncio.CancelledError}
        await self.client.put_group(self.key, [*errors, "await"])
        with self.assertLogs("miwnode", "ERROR") as logs:
            member = await self.client.join(
                self.key, lambda x: x.workload in errors and fail(x))
            await until(lambda: len({r.args for r in logs.records}) == 3)
            for name in (*errors, "await"):
                self.assertRegex(cli(
                    "events", "--since", 0, "--count", 1, "--type",
                    "workload.failed", "--key", f"{self.key}/{name}",
                    "--addr", self.node.socket), f"/{name}.*{name}")
            await member.leave()

    @in_loop
    async def test_refused_joins(self):
        with self.assertRaisesRegex(miwnode.ConfigError, "async function"):
            self.client.join("g", lose)
        with self.assertRaisesRegex(miwnode.ConfigError, "miwnode.aio"):
            miwnode.Client().join("g", forever)
        with mock.patch("threading.Thread.start", side_effect=RuntimeError):
            with self.assertRaisesRegex(miwnode.UnavailableError, "thread"):
                await self.client.join("g", forever)
        with self.assertRaisesRegex(miwnode.APIError, "not_found"):
            await self.client.join("missing", forever)
