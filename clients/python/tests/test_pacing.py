"""How much a client sends during a failure."""

import asyncio
import itertools
import json
import queue
import time
import unittest
from contextlib import suppress
from unittest import mock

import miwnode.aio
from miwnode._time import now
from miwnode._transport import Request, _Call

from .cluster import PATIENCE, eventually
from .relay import HANG, RelayCase, response


def error(status, code, *header):
    body = json.dumps({"error": {"code": code, "message": "test"}})
    return response(status, body, *header)


class ScheduleTest(unittest.TestCase):
    """The attempts of a keep-alive, on a simulated clock."""

    def attempts(
        self, addresses, left, refused=(), latency=0, hedge_after=0.5,
        retry_after=0, overtaken_at=-1000, repeat_after=0,
    ):
        """Return the time of each attempt. Those not refused stay silent."""
        clock, times, results = 0, [], []
        transport = miwnode.Client(
            [f"http://n{i}.invalid" for i in range(addresses)])._local()[0]
        transport.latency, transport.overtaken_at = latency, overtaken_at
        transport.repeat_after = repeat_after
        call = _Call(transport, Request(
            "POST", "/", hedge_after=hedge_after, left=lambda: left - clock,
        ), left)
        refusal = miwnode.UnavailableError()
        refusal._retry_after = retry_after

        def start(job):
            times.append(clock)
            self.assertLessEqual(len(call._open), max(4, addresses))
            exchange = list(call._open)[-1]
            if transport.nodes.index(exchange.node) in refused:
                results.append((exchange, refusal))
            return True

        def get(timeout):
            nonlocal clock
            if results:
                return results.pop()
            clock += timeout + 1e-9
            raise queue.Empty

        transport.threads.try_start = start
        call._results = mock.Mock(get=get, empty=lambda: not results)
        with mock.patch("miwnode._transport.now", lambda: clock), \
                mock.patch("miwnode._pacing.now", lambda: clock), \
                mock.patch("miwnode._time.now", lambda: clock), \
                self.assertRaises(miwnode.UnavailableError):
            call.run(lambda: None)
        return times

    def test_refusals_back_off_until_shortly_before_the_deadline(self):
        times = self.attempts(3, 50, refused=range(3))
        self.assertEqual(times[:3], [0, 0, 0])
        self.assertLessEqual(sum(10 < t < 40 for t in times), 3 * 15)
        self.assertGreater(times[-3], 49.79)
        self.assertNotEqual(times, self.attempts(3, 50, refused=range(3)))

    def test_copies_become_rare_after_each_address(self):
        for addresses in 1, 3, 7:
            times, quick = self.attempts(addresses, 50), max(3, addresses)
            self.assertLess(times[quick - 1], 0.501 * (quick - 1))
            self.assertGreater(times[quick] - times[quick - 1], 1.99)
            self.assertLessEqual(sum(10 < t < 40 for t in times), 15)
            self.assertGreater(times[-1], 49.49)

    def test_silent_node_and_refusing_node_are_both_paced(self):
        times = self.attempts(2, 50, refused=[1])
        self.assertLessEqual(sum(10 < t < 40 for t in times), 2 * 15)

    def test_slow_responses_delay_the_first_copy(self):
        self.assertGreater(self.attempts(3, 50, latency=1)[1], 1.3)

    def test_cluster_with_many_sessions_gets_fewer_attempts(self):
        times = self.attempts(3, 6, repeat_after=3)
        self.assertGreater(times[1], 1.99)
        self.assertGreater(times[-1], 5.49)
        times = self.attempts(3, 6, refused=range(3), repeat_after=3)
        self.assertEqual(times[:3], [0, 0, 0])
        self.assertGreater(times[3], 0.99)

    def test_shortest_ttl_has_time_for_several_copies(self):
        for addresses, latency in itertools.product((1, 3), (0, 5)):
            times = self.attempts(
                addresses, 0.35, latency=latency, hedge_after=2 / 15)
            self.assertGreaterEqual(len(times), 3)
        times = self.attempts(1, 0.35, hedge_after=2 / 15, overtaken_at=0)
        self.assertGreaterEqual(len(times), 8)

    def test_retry_after_does_not_cost_a_lease(self):
        times = self.attempts(1, 6, refused=[0], retry_after=15)
        self.assertGreater(times[1], 1.99)
        self.assertGreater(times[-1], 5.79)


class PacingTest(RelayCase):
    def test_retry_after(self):
        times = []
        faults = [
            error(429, "overloaded", f"Retry-After: {value}")
            for value in ("Fri, 31 Dec 1999 23:59:59 GMT", "nan", "-1", 1)]

        def fault(path):
            times.append(now())
            return faults and faults.pop()

        self.relay.fault = fault
        client = self.client(timeout=PATIENCE)
        client._local()[0].latency = PATIENCE  # so that it sends no copy
        client.put_group(self.key, [])
        self.assertGreaterEqual(times[1] - times[0], 1)
        self.assertEqual(faults, [])

    def test_sessions_that_are_lost_at_once(self):
        async def main():
            async with miwnode.aio.Client(self.relay.url, timeout=60) as c:
                with suppress(asyncio.TimeoutError):
                    await asyncio.wait_for(asyncio.gather(
                        c.acquire(self.key),
                        c.join(self.key, miwnode.aio.Lease.wait)), 5)

        self.relay.fault = lambda path: (
            "/sessions" not in path and error(410, "session_expired"))
        asyncio.run(main())
        for route in "/acquire", "/join":
            sessions = {
                body["session_id"] for path, body in self.relay.requests
                if route in path}
            self.assertIn(len(sessions), range(1, 10))

    def test_rejected_keep_alives_back_off(self):
        self.relay.fault = lambda path: "/keepalive" in path and response(404)
        lease = self.client(ttl=30).acquire(self.key)
        eventually("one is rejected", lambda: self.relay.count("/keepalive"))
        time.sleep(4)
        self.assertLess(self.relay.count("/keepalive"), 11)
        self.relay.fault = lambda path: None
        eventually("it is renewed", lambda: lease.remaining > 26)

    def test_lease_survives_a_round_robin_pool_with_a_hung_node(self):
        pool = itertools.cycle([HANG, None, None])
        self.relay.fault = lambda path: next(pool)
        with self.client(ttl=5).lease(self.key) as lease:
            self.assertFalse(lease.wait(6))
        eventually("no request is left", lambda: not self.relay.hanging)

    def test_moves_from_crowded_nodes_become_rare(self):
        def crowded(relay):
            def fault(path):
                if "/keepalive" in path:
                    body = self.node.call("POST", path)
                    body.update(crowded=True, repeat_after="1.5s")
                    used.append(relay)
                    return response(200, json.dumps(body))
            relay.fault = fault
            return relay.url

        used = []
        client = self.client([crowded(self.relay), crowded(self.new_relay())])
        client.put_group(self.key, [])
        with client.join(self.key, miwnode.Lease.wait):
            eventually("it has sent enough", lambda: len(used) >= 14)
        moves = sum(a is not b for a, b in zip(used, used[1:]))
        self.assertIn(moves, range(2, 8))
        self.assertEqual(client._local()[0].repeat_after, 1.5)
