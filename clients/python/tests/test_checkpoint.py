"""Checkpoints on one real node."""

import asyncio
import queue
from unittest import mock

import miwnode.aio

from .cluster import PATIENCE, Proxy, TestCase, background


class CheckpointTest(TestCase):
    @classmethod
    def setUpClass(cls):
        [cls.node] = cls.start_nodes(1)

    def setUp(self):
        self.key = self._testMethodName

    def client(self, addr=None):
        client = miwnode.Client(addr or self.node.socket, ttl=60)
        self.addCleanup(client.close)
        return client

    def proxy(self):
        proxy = Proxy(self.node, b"PUT /v1/checkpoints")
        self.addCleanup(proxy.close)
        return proxy

    def sequence(self):
        found = self.node.call("GET", f"/v1/checkpoints?key={self.key}")
        return sum(record["sequence"] for record in found["checkpoints"])

    def test_successor_reads_the_last_value(self):
        client, last = self.client(), None
        for value in (b"\x00\xff", b"", bytes(64 << 10), b"end"):
            with client.lease("a b&c=d/é+%", limit=2) as lease:
                self.assertEqual(lease.last_checkpoint(), last)
                lease.checkpoint(b"replaced")
                lease.checkpoint(value)
                self.assertTrue(lease._beaten)
                with client.lease("a b&c=d/é+%", limit=2) as other:
                    self.assertIsNone(other.last_checkpoint())
            last = value
        for call in (lease.last_checkpoint, lambda: lease.checkpoint(b"")):
            with self.assertRaisesRegex(miwnode.LeaseLostError, "released"):
                call()

    def test_delete(self):
        async def delete():
            async with miwnode.aio.Client(self.node.socket) as client:
                async with client.lease(self.key) as lease:
                    self.assertEqual(await lease.last_checkpoint(), b"again")
                    await lease.delete_checkpoint()

        with self.client().lease(self.key) as lease:
            lease.checkpoint(b"half")
            lease.delete_checkpoint()
            self.assertIsNone(lease.last_checkpoint())
            self.node.call(  # as a child process would
                "PUT", "/v1/checkpoints", key=self.key, token=lease.token,
                sequence=1 << 40, delete=True)
            lease.checkpoint(b"again")
        self.assertRaises(miwnode.LeaseLostError, lease.delete_checkpoint)
        asyncio.run(delete())
        self.assertEqual(self.sequence(), 0)

    def test_invalid_value(self):
        with self.client().lease(self.key) as lease:
            for value, message in (
                ("text", "type str"), (5, "type int"),
                (bytes(65537), "65537 bytes"),
            ):
                with self.assertRaisesRegex(miwnode.ConfigError, message):
                    lease.checkpoint(value)

    def test_revoked_holder_is_refused(self):
        lease = self.client().acquire(self.key)
        self.node.call(
            "POST", "/v1/leases/revoke", key=self.key, token=lease.token)
        with self.assertRaisesRegex(miwnode.LeaseLostError, "revoked"):
            lease.checkpoint(b"late")
        self.assertFalse(lease.valid)
        self.assertEqual(self.sequence(), 0)

    def test_writers_of_one_grant(self):
        with self.client().lease(self.key) as lease:
            writes = [background(lease.checkpoint, b"x") for _ in range(20)]
            for write in writes:
                write.result(PATIENCE)
            self.assertEqual(self.sequence(), 20)
            self.node.call(
                "PUT", "/v1/checkpoints", key=self.key, token=lease.token,
                sequence=10**9, value="")
            lease.checkpoint(b"mine")
            self.assertEqual(self.sequence(), 10**9 + 1)
            self.assertEqual(lease.last_checkpoint(), b"mine")

    def test_failover_repeats_the_same_write(self):
        proxy = self.proxy()
        client = self.client([proxy.url, self.node.url])
        with client.lease(self.key) as lease:
            transport = client._local()[0]
            transport.preferred = transport.nodes[0]
            lease.checkpoint(b"once")
            self.assertEqual(self.sequence(), 1)
            self.assertEqual(lease.last_checkpoint(), b"once")

    def test_call_ends_with_the_lease(self):
        proxy = self.proxy()
        lease = self.client(proxy.url).acquire(self.key)
        write = background(lease.checkpoint, b"x")
        self.assertTrue(proxy.dropped.wait(PATIENCE))
        lease.release()
        with self.assertRaises(miwnode.LeaseLostError):
            write.result(PATIENCE)

    @mock.patch("miwnode._stall.log", mock.Mock())
    def test_stalled_work_of_a_closed_client(self):
        client = self.client()
        lease = client.acquire(self.key, stall_timeout=0.1)
        self.assertTrue(lease.wait(PATIENCE))
        client.close()
        lease.checkpoint(b"last")
        self.assertEqual(lease.last_checkpoint(), b"last")

    def test_workload_moves_from_a_thread_to_a_task(self):
        seen = queue.Queue()

        def blocking(lease):
            seen.put(lease.last_checkpoint())
            lease.wait()
            lease.checkpoint(b"thread")

        async def work(lease):
            try:
                seen.put(await lease.last_checkpoint())
                await asyncio.Event().wait()
            finally:
                await lease.checkpoint(b"task")

        async def main():
            async with miwnode.aio.Client(self.node.socket) as client:
                async with client.join(self.key, work):
                    return await asyncio.to_thread(seen.get, timeout=PATIENCE)

        client = self.client()
        client.put_group(self.key, ["a"])
        with client.join(self.key, blocking):
            self.assertIsNone(seen.get(timeout=PATIENCE))
        self.assertEqual(asyncio.run(main()), b"thread")
        with client.join(self.key, blocking):
            self.assertEqual(seen.get(timeout=PATIENCE), b"task")

    def test_cancelled_call_keeps_the_lease_and_the_order(self):
        proxy = self.proxy()

        async def main():
            async with miwnode.aio.Client(proxy.url, ttl=60) as client:
                async with client.lease(self.key) as lease:
                    call = asyncio.create_task(lease.checkpoint(b"first"))
                    await asyncio.to_thread(proxy.dropped.wait, PATIENCE)
                    call.cancel()
                    await asyncio.wait([call])
                    self.assertTrue(call.cancelled())
                    proxy.text = None
                    lease._bridge.check()  # or else the renewals would end
                    await asyncio.gather(
                        *(lease.checkpoint(b"%d" % i) for i in range(20)))
                    self.assertEqual(await lease.last_checkpoint(), b"19")

        asyncio.run(main())
        self.assertEqual(self.sequence(), 21)
