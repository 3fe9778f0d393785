"""Keys with several holders, on one real node."""

import asyncio

import miwnode.aio

from .cluster import PATIENCE, Proxy, TestCase, background, eventually


class LimitTest(TestCase):
    @classmethod
    def setUpClass(cls):
        [cls.node] = cls.start_nodes(1)

    def setUp(self):
        self.key = self._testMethodName

    def client(self, addr=None, ttl=60):
        client = miwnode.Client(addr or self.node.socket, ttl=ttl)
        self.addCleanup(client.close)
        return client

    def held(self):
        leases = self.node.call("GET", f"/v1/leases?key={self.key}")["leases"]
        return {lease["key"]: lease["token"] for lease in leases}

    def test_one_client_holds_several_slots(self):
        client, key = self.client(), self.key
        first = client.try_acquire(key, limit=3)
        second = client.acquire(key, limit=3)
        with client.lease(key, limit=3, timeout=0) as third:
            leases = [first, second, third]
            self.assertEqual([lease.slot for lease in leases], [0, 1, 2])
            self.assertEqual(third.key, f"{key}#2")
            self.assertEqual(self.held(), {x.key: x.token for x in leases})
            self.assertIsNone(client.try_acquire(key, limit=3))
            self.assertIsNone(self.client().try_acquire(key, limit=3))
            waiter = background(client.acquire, key, limit=3)
            second.release()
            fourth = waiter.result(PATIENCE)
            self.assertEqual(fourth.slot, 1)
        self.assertEqual(
            self.held(), {first.key: first.token, fourth.key: fourth.token})
        first.release()
        fourth.release()
        self.assertEqual(self.held(), {})

    def test_waiter_of_another_client_gets_the_free_slot(self):
        client = self.client()
        with client.lease(self.key, limit=2):
            with client.lease(self.key, limit=2):
                waiter = background(self.client().acquire, self.key, limit=2)
                self.node.wait_queued(self.key)
            self.assertEqual(waiter.result(PATIENCE).slot, 1)

    def test_lowest_limit_applies(self):
        client, key = self.client(), self.key
        with client.lease(key, limit=1) as lease:
            self.assertEqual((lease.key, lease.slot), (key, 0))
            self.assertIsNone(client.try_acquire(key, limit=2))
        with client.lease(key, limit=2):
            self.assertIsNone(client.try_acquire(key))
            with client.lease(key, limit=5, timeout=0):
                self.assertIsNone(client.try_acquire(key, limit=5))

    def test_lost_slot_excludes_other_threads(self):
        client, key = self.client(ttl=5), self.key
        lost = client.acquire(key, limit=2)
        self.node.call(
            "POST", "/v1/leases/revoke", key=lost.key, token=lost.token)
        eventually("the slot is free", lambda: not self.held())
        self.assertIsNone(client.try_acquire(key, limit=2))
        eventually("the refused slot is free", lambda: not self.held())
        waiter = background(client.acquire, key, limit=2)
        eventually("the slot is granted again", self.held)
        self.assertFalse(waiter.done())
        lost.release()
        self.assertEqual(waiter.result(PATIENCE).slot, 0)

    def test_lost_response_takes_one_slot(self):
        proxy = Proxy(self.node, b"/acquire")
        self.addCleanup(proxy.close)
        self.client().acquire(self.key, limit=3)
        waiter = background(self.client(proxy.url).acquire, self.key, limit=3)
        self.assertTrue(proxy.dropped.wait(PATIENCE))
        held = self.held()
        proxy.text = None
        lease = waiter.result(PATIENCE)
        self.assertEqual((lease.slot, lease.token), (1, held[lease.key]))
        self.assertEqual(self.held(), held)

    def test_cancelled_acquire_frees_only_its_slot(self):
        proxy = Proxy(self.node, None)
        self.addCleanup(proxy.close)

        async def main():
            async with miwnode.aio.Client(proxy.url, ttl=60) as client:
                async with client.lease(self.key, limit=2) as first:
                    proxy.text = b"/acquire"
                    call = asyncio.create_task(
                        client.acquire(self.key, limit=2))
                    await asyncio.to_thread(proxy.dropped.wait, PATIENCE)
                    self.assertEqual(len(self.held()), 2)
                    call.cancel()
                    await asyncio.wait([call])
                    proxy.text = None
                    eventually("one slot is left", lambda: (
                        self.held() == {first.key: first.token}))
                    second = await client.try_acquire(self.key, limit=2)
                    self.assertEqual((first.slot, second.slot), (0, 1))

        asyncio.run(main())

    def test_invalid_limit(self):
        for limit in (0, -1, 1001, 2.0, "2", True, None):
            with self.assertRaisesRegex(miwnode.ConfigError, "from 1 to 1000"):
                self.client().acquire(self.key, limit=limit)
