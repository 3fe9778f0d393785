"""Measured load, on one real node."""

import asyncio
import math
import queue
import unittest
from unittest import mock

import miwnode.aio
from miwnode import _counter, _loads

from .cluster import FULL, PATIENCE, background, eventually
from .relay import HANG, RelayCase, response
from .test_fork import GEVENT


class CounterTest(unittest.TestCase):
    def test_ignores_bad_numbers(self):
        counter = _counter.Counter()
        for n in -1, math.nan, math.inf, -math.inf, 10**400:
            counter.add(n)
        self.assertEqual((counter.used, counter.take()), (False, None))
        counter.add(0)
        self.assertEqual((counter.used, counter.take()), (True, 0))
        counter.add(1e308)
        counter.add(1e308)
        self.assertEqual(counter.take(), 1.7976931348623157e308)

    def test_loses_nothing_between_threads(self):
        counter, total = _counter.Counter(), 0

        def add():
            for _ in range(200_000):
                counter.add(1)

        adders = [background(add) for _ in range(4)]
        while not all(adder.done() for adder in adders):
            total += counter.take() or 0
        self.assertEqual(total + (counter.take() or 0), 800_000)


class SampleTest(RelayCase):
    def setUp(self):
        super().setUp()
        interval = mock.patch.object(_loads, "_INTERVAL", 0.2)
        interval.start()
        self.addCleanup(interval.stop)
        self.client().put_group(self.key, ["busy", "idle"])
        self.leases = queue.Queue()

    def work(self, lease):
        if lease.workload == "busy":
            self.leases.put(lease)
        lease.wait()

    def samples(self, workload):
        return [
            sample for path, body in self.relay.requests if "/loads" in path
            for sample in body["samples"] if sample["workload"] == workload]

    def await_samples(self, count):
        count += len(self.samples("busy"))
        eventually("it samples", lambda: len(self.samples("busy")) >= count)

    def await_total(self, want):
        eventually(f"the amounts add up to {want}", lambda: want == sum(
            sample.get("amount", 0) for sample in self.samples("busy")))

    def test_samples(self):
        with self.client(ttl=5).join(self.key, self.work):
            busy = self.leases.get(timeout=PATIENCE)
            busy.add_load(-1)
            seen = self.relay.count("/keepalive")
            eventually(
                "time passes",
                lambda: self.relay.count("/keepalive") > seen + 2)
            self.assertEqual(self.relay.count("/loads"), 0)

            busy.add_load(0)
            self.await_samples(1)
            busy.add_load(1.5)
            busy.add_load(2)
            self.await_total(3.5)
            eventually("it returns a meter", lambda: any(
                sample["meter"] for sample in self.samples("idle")))
        first = self.samples("busy")[0]
        self.assertEqual((first["token"], first["meter"]), (busy.token, ""))
        self.assertGreater(first["seconds"], 0.2)
        self.assertFalse(any("amount" in s for s in self.samples("idle")))

    def test_failures_do_not_affect_the_work(self):
        no_route = '{"error": {"code": "not_found", "message": "no route"}}'
        with mock.patch("logging.Logger.handle") as logged:
            member = self.client().join(self.key, self.work)
            busy = self.leases.get(timeout=PATIENCE)
            busy.add_load(1)
            eventually("it returns a meter", lambda: any(
                sample["meter"] for sample in self.samples("busy")))
            for fault in response(404, no_route), response(405), HANG:
                self.relay.fault = lambda path: "/loads" in path and fault
                self.await_samples(4)
                one, two = self.samples("busy")[-2:]
                self.assertTrue(one["meter"])
                self.assertEqual(one["meter"], two["meter"])
            self.assertFalse(busy.should_stop)
            member.leave()
            self.assertTrue(self.relay.hanging)
        self.await_total(1)
        self.assertEqual(logged.mock_calls, [])
        self.assertEqual(self.node.lease(busy.key), {})

    def test_asyncio(self):
        async def work(lease):
            lease.add_load(1)
            await asyncio.to_thread(lease.add_load, 2)
            await lease.wait()

        async def main():
            async with miwnode.aio.Client(self.relay.url) as client:
                async with client.join(self.key, work):
                    await asyncio.to_thread(self.await_total, 3)

        asyncio.run(main())

    def test_only_the_parent_of_a_fork_samples(self):
        for prelude in "", GEVENT:
            self.relay.requests.clear()
            process = self.python(self.relay.url, f"""
                import logging, queue, select, warnings
                logging.disable()  # gevent's child warns of inherited work
                warnings.simplefilter("ignore")  # fork with threads
                miwnode._loads._INTERVAL = 0.2
                leases = queue.Queue()

                def work(lease):
                    leases.put(lease)
                    lease.wait()

                with client.join({self.key!r}, work, workloads=["busy"]):
                    lease = leases.get()
                    lease.add_load(1)
                    if not os.fork():
                        lease.add_load(100)
                        time.sleep(1)
                        os._exit(0)
                    print(os.wait()[1])
                    lease.add_load(2)
                    select.select([0], [], [])
                """, prelude)
            self.assertEqual(self.read_line(process), "0")
            self.await_total(3)
            process.stdin.close()
            self.assertEqual(process.wait(PATIENCE), 0)


@unittest.skipUnless(FULL, "takes over two minutes")
class BalanceTest(RelayCase):
    def test_loads_move_work(self):
        owners, heavy, overlaps = {}, set(), []

        def work_as(name):
            def work(lease):
                if owners.setdefault(lease.workload, name) != name:
                    overlaps.append(lease)
                while not lease.wait(0.5):
                    lease.add_load(50 if lease.workload in heavy else 0.5)
                del owners[lease.workload]
            return work

        def keys_of(name):
            return {k for k, owner in owners.copy().items() if owner == name}

        client = self.client(self.node.socket)
        client.put_group(self.key, map(str, range(10)))
        with client.join(self.key, work_as("x")):
            with client.join(self.key, work_as("y")):
                eventually("the counts are even", lambda: (
                    len(keys_of("x")) == len(keys_of("y")) == 5))
                heavy.update(sorted(keys_of("x"))[:4])
                eventually("each has two heavy workloads", lambda: (
                    len(heavy & keys_of("x")) == len(heavy & keys_of("y")) == 2
                ), patience=300)
        self.assertEqual(overlaps, [])
