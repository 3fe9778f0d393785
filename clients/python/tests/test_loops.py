"""Leases and members that are used on another event loop than their own."""

import asyncio

import miwnode.aio

from .cluster import PATIENCE, TestCase, background, eventually


def on_new_loop(function, *args):
    """Call an async function as Django's async_to_sync does."""
    async def call():
        return await function(*args)

    return background(asyncio.run, call()).result(PATIENCE)


class OtherLoopTest(TestCase):
    @classmethod
    def setUpClass(cls):
        [cls.node] = cls.start_nodes(1)

    def setUp(self):
        self.key = self._testMethodName
        self.client = miwnode.aio.Client(self.node.socket, ttl=60)
        self.addCleanup(self.client._client.close)
        self.loop = asyncio.new_event_loop()  # it runs only when asked to
        self.addCleanup(self.loop.close)

    def acquire(self):
        return self.loop.run_until_complete(self.client.acquire(self.key))

    def join(self):
        """Return a member that runs one workload."""
        async def work(_):
            started.set_result(None)
            await asyncio.Event().wait()

        async def start():
            await self.client.put_group(self.key, ["a"])
            member = await self.client.join(self.key, work)
            await started
            return member

        started = self.loop.create_future()
        return self.loop.run_until_complete(start())

    def test_release_after_its_loop_has_closed(self):
        lease = on_new_loop(self.client.acquire, self.key)
        on_new_loop(lease.release)
        self.assertEqual(self.node.lease(self.key), {})

    def test_end_of_a_block(self):
        block = self.client.lease(self.key)
        self.loop.run_until_complete(block.__aenter__())
        on_new_loop(block.__aexit__, None, None, None)
        self.assertEqual(self.node.lease(self.key), {})

    def test_release_in_a_batch(self):
        lease = self.acquire()
        self.client._client._local()[1].batcher._callers.add("another caller")
        on_new_loop(lease.release)
        self.assertIsNotNone(lease._acquisition._hold.release)
        self.assertEqual(self.node.lease(self.key), {})

    def test_concurrent_checkpoints(self):
        async def write_and_read(values):
            await asyncio.gather(*map(lease.checkpoint, values))
            reads = [lease.last_checkpoint() for _ in range(20)]
            return set(await asyncio.gather(*reads))

        lease = self.acquire()
        for values in [b"1", b"2", b"3"], [b"4", b"5", b"6"]:
            self.assertEqual(on_new_loop(write_and_read, values), {values[-1]})

    def test_wait_for_a_lease(self):
        async def wait_for_revocation():
            waiter = asyncio.create_task(lease.wait())
            await asyncio.sleep(0)
            self.node.call(
                "POST", "/v1/leases/revoke", key=self.key, token=lease.token)
            return await waiter

        lease = self.acquire()
        self.assertFalse(on_new_loop(lease.wait, 0.01))
        self.assertTrue(on_new_loop(wait_for_revocation))

    def test_leave_waits_for_the_work(self):
        member = self.join()
        left = background(on_new_loop, member.leave)
        ended = background(on_new_loop, member.wait)
        eventually("it is leaving", lambda: member._member._leaving)
        self.assertFalse(on_new_loop(member.wait, 0.01))
        self.assertFalse(left.done())
        self.loop.run_until_complete(asyncio.wrap_future(left, loop=self.loop))
        self.assertEqual(self.node.lease(f"{self.key}/a"), {})
        self.assertTrue(ended.result(PATIENCE))

    def test_leave_after_its_loop_has_closed(self):
        member = self.join()
        self.loop.set_exception_handler(lambda *_: None)  # a task is pending
        self.loop.close()
        on_new_loop(member.leave)
        self.assertTrue(on_new_loop(member.wait))
