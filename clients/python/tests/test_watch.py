"""Notifications, and what happens when they fail."""

import asyncio
import os
import queue
import time
from unittest import mock

import miwnode.aio
from miwnode._session import Session
from miwnode._time import now, parse_duration

from .cluster import PATIENCE, eventually
from .relay import HANG, RelayCase, response

SOON = 10


def no_regular_keep_alives():
    run = Session._keep_alive

    def keep_alive(session, sent):
        session._interval = 3600
        run(session, sent)

    return mock.patch.object(Session, "_keep_alive", keep_alive)


class RequestTest(RelayCase):
    def test_watch_ends_before_a_proxy_cuts_it(self):
        client = self.client()
        client.put_group(self.key, [])
        with client.join(self.key, miwnode.Lease.wait):
            eventually("it watches", lambda: self.relay.count("/watch"))
        path = next(p for p, _ in self.relay.requests if "/watch" in p)
        wait = parse_duration("timeout", path.partition("timeout=")[2])
        self.assertLessEqual(wait, 8)

    def test_no_watch_for_a_short_lock(self):
        def fault(path):
            if "/watch" in path:
                watched.put(now())

        watched, self.relay.fault = queue.Queue(), fault
        began = now()
        with self.client().lease(self.key):
            self.assertGreaterEqual(watched.get(timeout=SOON) - began, 1)

    def test_watches_can_be_turned_off(self):
        def work(lease):
            started.put(lease.workload)
            lease.wait()

        started = queue.Queue()
        with mock.patch.dict(os.environ, MIW_WATCH="false"):
            from_variable = self.client()
        for client in from_variable, self.client(watch=False):
            client.put_group(self.key, ["a"])
            with client.join(self.key, work):
                self.assertEqual(started.get(timeout=PATIENCE), "a")
        self.assertEqual(self.relay.count("/watch"), 0)


# No watch that hangs ends by itself within SOON.
@mock.patch("miwnode._watch._MAX_WAIT", 20)
@mock.patch("miwnode._shared._SHORT_LOCK", 0.1)
class WatchTest(RelayCase):
    def revoke(self, lease):
        self.node.call(
            "POST", "/v1/leases/revoke", key=lease.key, token=lease.token)

    def hang_watches(self):
        self.relay.fault = lambda path: "/watch" in path and HANG

    def wait_watches(self, count):
        began = now()
        eventually(f"{count} wait", lambda: len(self.relay.hanging) == count)
        self.assertLess(now() - began, SOON)

    @no_regular_keep_alives()
    def test_grants_and_moves(self):
        def work(lease):
            started.put(lease.workload)
            lease.wait()

        started, client = queue.Queue(), self.client(self.node.url, ttl=60)
        client.put_group(self.key, ["a", "b"], assigner="balanced")
        with client.join(self.key, work):
            self.assertEqual(
                {started.get(timeout=SOON) for _ in range(2)}, {"a", "b"})
            with client.join(self.key, work):
                moved = started.get(timeout=SOON)
            self.assertEqual(started.get(timeout=SOON), moved)

    @no_regular_keep_alives()
    def test_revocation(self):
        lease = self.client(self.node.socket, ttl=60).acquire(self.key)
        self.assertFalse(lease.wait(0.5))
        self.revoke(lease)
        self.assertTrue(lease.wait(SOON))

    @no_regular_keep_alives()
    def test_asyncio(self):
        async def main():
            async def work(lease):
                started.put_nowait(lease)
                await lease.wait()

            started = asyncio.Queue()
            async with miwnode.aio.Client(self.node.url, ttl=60) as client:
                await client.put_group(self.key, ["a"])
                async with client.join(self.key, work):
                    lease = await asyncio.wait_for(started.get(), SOON)
                    self.revoke(lease)
                    self.assertTrue(await lease.wait(SOON))

        asyncio.run(main())

    def test_useless_watches_back_off_and_polling_works(self):
        cases = []
        with mock.patch("miwnode._failure._logger") as logger:
            for i, reply in enumerate((
                response(404, '{"error":{"code":"not_found","message":""}}'),
                response(429, "", "Retry-After: 5"), response(502), HANG,
                response(200, '{"revision": 9999, "changed_revision": "x"}'),
                response(200, '{"revision": 9999, "changed_revision": 9999}'),
            )):
                relay = self.new_relay()
                relay.fault = lambda path, r=reply: "/watch" in path and r
                cases.append((relay, self.client(relay.url).acquire(f"u{i}")))
            time.sleep(3)
            for relay, lease in cases:
                self.assertIn(relay.count("/watch"), range(1, 6))
                self.assertLess(relay.count("/keepalive"), 25)
                self.assertFalse(lease.should_stop)
                self.revoke(lease)
            for _, lease in cases:
                self.assertTrue(lease.wait(PATIENCE))
        self.assertEqual({c.args[0] for c in logger.log.mock_calls}, {10})

    def test_watch_renews_nothing(self):
        lease = self.client(ttl=3).acquire(self.key)
        hint = '{"revision": 999, "changed_revision": 999, "trusted_for":"1h"}'
        self.relay.fault = lambda path: (
            response(200, hint) if "/watch" in path else HANG)
        self.assertTrue(lease.wait(SOON))

    def test_late_keep_alive_ends_the_watches_of_all_sessions(self):
        def fault(path):  # a proxy with room for one request
            if self.relay.hanging:
                return response(503)
            return "/watch" in path and HANG

        client = self.client(ttl=60)
        client.put_group(self.key, [])
        with client.join(self.key, miwnode.Lease.wait):
            eventually("it watches", lambda: self.relay.count("/watch"))
            self.relay.fault = fault
            with no_regular_keep_alives():
                client.acquire(self.key)
                self.wait_watches(1)
            self.wait_watches(0)
            self.relay.fault = lambda path: None

    @mock.patch("miwnode._transport._MAX_MEMBER_WATCHES", 2)
    def test_watches_are_limited_and_end_with_their_sessions(self):
        self.hang_watches()
        client = self.client()
        client.put_group(self.key, [])
        first, _ = (client.join(self.key, print) for _ in range(2))
        self.wait_watches(2)
        client.join(self.key, print).wait(0.5)
        self.wait_watches(2)
        first.leave()
        eventually("the third has one", lambda: self.relay.count("/watch") > 2)
        client.close()
        self.wait_watches(0)
        for _ in range(2):  # their threads are done
            self.assertTrue(
                client._local()[0].member_watches.acquire(timeout=SOON))

    def test_leases_share_a_watch_that_ends_with_their_session(self):
        self.hang_watches()
        client = self.client()
        leases = [client.acquire(f"{self.key}{i}") for i in range(20)]
        self.wait_watches(1)
        leases[-1].wait(0.5)
        for lease in leases:
            lease.release()
        self.wait_watches(0)
        self.assertEqual(self.relay.count("/watch"), 1)

    def test_fork_keeps_the_watch_and_exit_does_not_wait(self):
        self.hang_watches()
        for prelude in "", "import gevent.monkey; gevent.monkey.patch_all()\n":
            self.relay.requests.clear()
            process = self.python(self.relay.url, """
                import logging, select
                logging.disable()
                miwnode._session.Session._drop_watches = lambda _: None
                miwnode._shared._SHORT_LOCK = 0
                miwnode._watch._MAX_WAIT = 20
                lease = client.acquire(str(os.getpid()))
                select.select([0], [], [])
                input()
                if not os.fork():
                    lease.release()
                    client.close()
                    time.sleep(1.5)
                    sys.exit()
                print(os.wait()[1])
                select.select([0], [], [])
            """, prelude)
            self.wait_watches(1)
            print(file=process.stdin, flush=True)
            self.assertEqual(self.read_line(process), "0")
            self.assertEqual(len(self.relay.hanging), 1)
            self.assertEqual(self.relay.count("/watch"), 1)
            process.stdin.close()
            self.assertEqual(process.wait(SOON), 0)
            self.wait_watches(0)
