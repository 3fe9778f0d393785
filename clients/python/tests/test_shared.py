"""Leases that share a session, and the batches that acquire them."""

import asyncio
import gc
import http.client
import inspect
import itertools
import json
import signal
import sys
import threading
import time
from unittest import mock

import miwnode.aio
from miwnode._time import now

from .cluster import HOST, PATIENCE, background, eventually
from .relay import HANG, RelayCase, lose, response

SOON = 20  # a TTL of 60 s shows that nothing has simply expired
# A node does not notice that the relay's client has hung up.
SHORT_WAITS = {"_MAX_WAIT": 1, "_NEXT_WAIT_AFTER": 0.7}
GEVENT = "import gevent.monkey; gevent.monkey.patch_all()\n"
STANDBY = f"""
import threading
vars(miwnode._transport).update({SHORT_WAITS})
miwnode._batch.HEDGE_AFTER = 60
client = miwnode.Client(ttl=60, timeout=60)

def standby():
    try:
        client.acquire("taken")
    except miwnode.ClosedError:
        miwnode._fork.before_thread_exit()

threading.Thread(target=standby, daemon=True).start()
"""


class SharedCase(RelayCase):
    """The client has a bystander, which no test may disturb."""

    def start(self, ttl=60, **options):
        client = self.client(ttl=ttl, **options)
        self.bystander = client.acquire(f"{self.key}-bystander")
        self.addCleanup(self.assert_undisturbed, self.bystander)
        return client

    def assert_undisturbed(self, lease):
        self.assertFalse(lease.should_stop)
        self.assertEqual(self.node.lease(lease.key)["token"], lease.token)

    def wait_free(self, key=None):
        key = key or self.key
        eventually(f"{key} is free", lambda: not self.node.lease(key), SOON)

    def on(self, route, reply):
        self.relay.fault = lambda path: route in path and reply

    def delay(self, route):
        """Hold back requests. The result sends them, and awaits a response."""
        def late(_, forward):
            proceed.wait(PATIENCE)
            reply = forward()
            served.set()
            return reply

        def send():
            proceed.set()
            self.assertTrue(served.wait(PATIENCE))

        proceed, served = threading.Event(), threading.Event()
        self.addCleanup(proceed.set)
        self.on(route, late)
        return send

    def sessions(self):
        return self.relay.count("/v1/sessions?")

    def closed_sessions(self):
        return sum(
            path.count("/") == 3 and "/sessions/" in path
            for path, _ in self.relay.requests)


class SessionTest(SharedCase):
    def test_leases_share_a_session_and_its_threads(self):
        client, threads = self.client(), set(threading.enumerate())
        client._local()[0].latency = PATIENCE  # so that it sends no copy
        calls = [
            background(client.acquire, f"{self.key}{i}", stall_timeout=600 + i)
            for i in range(100)]
        leases = [call.result(PATIENCE) for call in calls]
        self.assertEqual(self.sessions(), 1)
        eventually("few threads are left", lambda: (
            len(set(threading.enumerate()) - threads) < 20))
        for lease in leases:
            self.assert_undisturbed(lease)

    def test_idle_session_closes(self):
        client = self.client(ttl=60)
        for count in 1, 2:
            client.acquire(self.key).release()
            eventually(
                "it is closed", lambda: self.closed_sessions() >= count, SOON)

    def test_exit_closes_an_idle_session(self):
        for prelude, last in itertools.product(
                ("", GEVENT), ("", "client.close()")):
            self.relay.requests.clear()
            child = self.python(self.relay.url, f"""
                client.acquire("{self.key}").release()
                {last}
            """, prelude)
            self.assertEqual(child.wait(PATIENCE), 0)
            self.assertTrue(self.closed_sessions())

    def test_exit_closes_no_session_of_a_lease_or_a_parent(self):
        child = self.python(self.relay.url, f"""
            import warnings
            warnings.simplefilter("ignore")
            miwnode._shared._IDLE = 600
            client.acquire("{self.key}").release()
            if not os.fork():
                sys.exit()
            os.wait()
            client.acquire("{self.key}")
        """)
        self.assertEqual(child.wait(PATIENCE), 0)
        self.assertEqual(self.closed_sessions(), 0)

    @mock.patch("miwnode._shared._IDLE", 0)
    @mock.patch("miwnode._time.POLL", 0.001)
    def test_session_does_not_close_under_a_new_lease(self):
        client = self.client(self.node.socket)
        for i in range(100):
            with client.lease(self.key) as lease:
                self.assert_undisturbed(lease)
            time.sleep(i % 4 / 2000)

    def test_refusals_keep_the_session(self):
        client = self.start()
        with self.client(self.node.socket).lease(self.key):
            self.assertIsNone(client.try_acquire(self.key))
        self.assertRaises(miwnode.APIError, client.acquire, "miw/x")
        self.assertFalse(client._local()[1].session._close_early)

    def test_revoked_lease(self):
        client = self.start(ttl=5)
        lease = client.acquire(self.key)
        self.node.call(
            "POST", "/v1/leases/revoke", key=self.key, token=lease.token)
        self.assertTrue(lease.wait(PATIENCE))
        self.wait_free()
        self.assertEqual(self.relay.count("/release"), 0)
        self.assertIsNone(client.try_acquire(self.key))
        lease.release()
        self.assertGreater(client.acquire(self.key).token, lease.token)

    def test_stalled_lease(self):
        client = self.start()
        patient = client.acquire(f"{self.key}-patient", stall_timeout=600)
        with self.assertLogs("miwnode"):
            lease = client.acquire(self.key, stall_timeout=0.1)
            self.assertTrue(lease.wait(PATIENCE))
            eventually(
                "it is stuck", lambda: self.node.lease(self.key).get("stuck"))
        self.assertRaises(miwnode.StalledError, lease.check)
        lease.release()
        self.assertEqual(self.node.lease(self.key), {})
        self.assert_undisturbed(patient)

    def test_lost_lease_ends_without_a_release(self):
        client = self.start(ttl=5)
        lease = client.acquire(self.key)
        lease._lose("it could not be renewed in time")
        self.wait_free()
        self.assertGreater(now(), lease._deadline)
        self.assertIsNone(client.try_acquire(self.key))

    def test_lease_ends_with_its_loop(self):
        client = miwnode.aio.Client(self.relay.url, ttl=5)
        self.addCleanup(client._client.close)
        loop = asyncio.new_event_loop()
        self.addCleanup(loop.close)
        bystander = loop.run_until_complete(client.acquire(f"{self.key}-b"))
        lease = asyncio.run(client.acquire(self.key))
        self.wait_free()
        self.assertFalse(lease.valid)
        self.assert_undisturbed(bystander)

    def test_expired_session_is_replaced(self):
        client = self.client(ttl=60, watch=False)
        leases = [client.acquire(f"{self.key}{i}") for i in range(3)]
        session = client._local()[1].session
        session._close(PATIENCE)
        with client.lease(self.key, timeout=0) as new:
            for lease in leases:
                self.assertTrue(lease.wait(SOON))
                self.assertFalse(lease.valid)
                self.assertIsNone(client.try_acquire(lease.key))
                lease.release()
            self.assert_undisturbed(new)

    def test_lost_session_closes_only_after_its_last_lease(self):
        client = self.client(ttl=60)
        first, last = client.acquire(self.key), client.acquire(f"{self.key}2")
        client._local()[1].session.valid_until = 0
        client._local()[1].session.expire()
        self.assertTrue(first.wait(SOON) and last.wait(SOON))
        first.release()
        self.wait_free()
        self.assertTrue(self.node.lease(last.key))
        last.release()
        eventually("it is closed", self.closed_sessions, SOON)

    def test_failed_open_does_not_fail_the_next_caller(self):
        client = self.client()
        self.on("/sessions", HANG)
        first = background(client.acquire, "impatient", timeout=1)
        eventually("it opens a session", self.sessions)
        second = background(client.acquire, self.key)
        self.assertIsInstance(
            first.exception(PATIENCE), miwnode.UnavailableError)
        self.on("/sessions", None)
        self.assertTrue(second.result(PATIENCE).valid)

    def test_lost_response_to_an_acquire(self):
        client = self.start()
        self.on("/acquire", lose)
        with self.assertRaises(miwnode.UnavailableError):
            client.acquire(self.key, timeout=0.5)
        self.wait_free()

    def strand_next_wait(self):
        """Leave a wait in the queue, as a node does that dies during it."""
        def strand(body, _):
            connection.request(
                "POST", "/v1/leases/acquire",
                json.dumps({**json.loads(body), "wait": "10m"}),
                {"Content-Type": "application/json"})
            self.node.wait_queued(self.key)
            self.on("/acquire", None)
            stranded.set()
            return response(502)

        stranded = threading.Event()
        connection = http.client.HTTPConnection(HOST, self.node.port)
        self.addCleanup(connection.close)
        self.on("/acquire", strand)
        return stranded

    def test_wait_that_times_out_leaves_no_minimum_hold(self):
        client = self.start()
        with self.client(self.node.socket).lease(self.key):
            stranded = self.strand_next_wait()
            with self.assertRaises(miwnode.LeaseHeldError):
                client.acquire(self.key, timeout=2, min_hold=600)
            self.assertTrue(stranded.is_set())
            self.node.wait_queued(self.key, 0)
        self.assertEqual(self.node.lease(self.key), {})

    def test_cancelled_wait_leaves_no_minimum_hold(self):
        async def main():
            async with miwnode.aio.Client(self.relay.url, ttl=60) as client:
                async with client.lease(f"{self.key}-bystander") as bystander:
                    stranded = self.strand_next_wait()
                    call = asyncio.create_task(
                        client.acquire(self.key, min_hold=600))
                    self.assertTrue(
                        await asyncio.to_thread(stranded.wait, PATIENCE))
                    call.cancel()
                    await asyncio.wait([call])
                    self.node.wait_queued(self.key, 0)
                    self.assert_undisturbed(bystander)

        with self.client(self.node.socket).lease(self.key):
            asyncio.run(main())
        self.assertEqual(self.node.lease(self.key), {})

    def test_session_of_a_minimum_hold_ends_with_its_lease(self):
        client = self.start()
        with client.lease(self.key, min_hold=600) as lease:
            client.acquire(f"{self.key}-later")
            self.assert_undisturbed(lease)
        eventually("it is closed", self.closed_sessions, SOON)
        self.assertEqual(self.node.lease(self.key)["state"], "barred")
        self.assertEqual(self.node.lease(f"{self.key}-later")["state"], "held")

    def test_try_with_a_minimum_hold_shares_the_session(self):
        client = self.start()
        lease = client.try_acquire(self.key, min_hold=600)
        self.assertIn(lease.token, client._local()[1].session.leases)

    def test_waiter_does_not_queue_behind_a_stray_for_ever(self):
        client = self.start()
        for limit in 1, 2:
            key = f"{self.key}{limit}"
            for holder in range(limit):
                self.node.call(
                    "POST", "/v1/leases/acquire", key=key, limit=limit,
                    session_id=client._local()[1].session.id,
                    holder=f"gone{holder}")
            self.assertTrue(client.acquire(key, limit=limit, timeout=SOON))

    def test_lost_response_to_a_release(self):
        client = self.start(timeout=1)
        lease = client.acquire(self.key)
        self.on("/release", lose)
        lease.release()
        self.assert_undisturbed(client.acquire(self.key, timeout=SOON))

    def test_failed_releases_are_repeated(self):
        client = self.start()
        leases = [client.acquire(f"{self.key}{i}") for i in range(30)]
        self.on("/release", response(404, "{}"))
        for lease in leases:
            lease.release()
        self.assertTrue(self.node.lease(leases[0].key))
        self.on("/release", None)
        for lease in leases:
            self.wait_free(lease.key)

    def test_late_release_does_not_end_the_next_grant(self):
        client = self.start(timeout=1)
        lease, send = client.acquire(self.key), self.delay("/release")
        lease.release()
        self.on("/release", None)
        successor = client.acquire(self.key, timeout=SOON)
        send()
        self.assert_undisturbed(successor)

    def test_grant_arrives_after_the_timeout(self):
        client, send = self.start(), self.delay("/acquire")
        with self.assertRaises(miwnode.UnavailableError):
            client.acquire(self.key, timeout=0.1)
        send()
        self.wait_free()

    def test_grant_arrives_after_a_cancellation(self):
        async def main():
            async with miwnode.aio.Client(self.relay.url, ttl=60) as client:
                async with client.lease(f"{self.key}-bystander") as bystander:
                    send = self.delay("/acquire")
                    with self.assertRaises(asyncio.TimeoutError):
                        await asyncio.wait_for(client.acquire(self.key), 0.3)
                    send()
                    self.wait_free()
                    self.assert_undisturbed(bystander)

        asyncio.run(main())

    def test_signal_handler_releases_during_any_call(self):
        client = self.start()

        def handler(frame, event, arg):
            if frame.f_globals["__name__"].startswith("miwnode."):
                if next(calls) == point:
                    other.release()

        for point in itertools.count():
            calls, other = itertools.count(), client.acquire(f"{self.key}2")
            try:
                sys.settrace(handler)
                client.acquire(self.key).release()
            finally:
                sys.settrace(None)
            if other.valid:
                break
            self.assertEqual(self.node.lease(other.key), {})


class BatchTest(SharedCase):
    """A standby is always active, so every other call tries a batch."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        client = miwnode.Client(cls.node.socket, ttl=60)
        cls.addClassCleanup(client.close)
        client.acquire("taken")

    def setUp(self):
        super().setUp()
        self.node.wait_queued("taken", 0)
        patch = mock.patch.multiple("miwnode._transport", **SHORT_WAITS)
        patch.start()
        self.addCleanup(patch.stop)

    def start(self, **options):
        client = super().start(**options)
        background(client.acquire, "taken")
        self.node.wait_queued("taken")
        return client

    def run_async(self, test):
        async def main():
            async with miwnode.aio.Client(self.relay.url, ttl=60) as client:
                async with client.lease(f"{self.key}-bystander") as bystander:
                    standby = asyncio.create_task(client.acquire("taken"))
                    await asyncio.to_thread(self.node.wait_queued, "taken")
                    await asyncio.wait_for(test(client), PATIENCE)
                    self.assert_undisturbed(bystander)
                    standby.cancel()

        asyncio.run(main())

    def batched(self, kind):
        return [
            item[kind] for _, body in self.relay.requests
            for item in body.get("items", ()) if kind in item]

    def test_results(self):
        client = self.start()
        with client.lease(self.key, limit=2), client.lease(
                self.key, limit=2) as second:
            self.assertEqual((second.key, second.slot), (f"{self.key}#1", 1))
        self.assertEqual(self.node.lease(self.key), {})
        with self.client(self.node.socket, name="other").lease(self.key):
            with self.assertRaisesRegex(miwnode.LeaseHeldError, "by other"):
                client.acquire(self.key, timeout=0)
            waiter = background(client.acquire, self.key)
            self.node.wait_queued(self.key)
        waiter.result(PATIENCE).release()
        for key in "miw/x", "\ud800", "x" * 600, "x" * 6000:
            with self.assertRaisesRegex(miwnode.APIError, "invalid_argument"):
                client.acquire(key)
        self.assertLess(client._local()[1].batcher._pause, 60)
        self.assertTrue(self.batched("acquire") and self.batched("release"))

    def test_minimum_hold_takes_its_own_route(self):
        self.start().acquire(self.key, min_hold=1)
        self.assertEqual(self.batched("acquire"), [])

    def test_tasks_share_requests(self):
        async def test(client):
            leases = await asyncio.gather(
                *(client.acquire(f"{self.key}{i}") for i in range(600)))
            self.assertLess(threading.active_count(), threads + 30)
            self.assertEqual(len({lease.token for lease in leases}), 600)
            await asyncio.gather(*(lease.release() for lease in leases))
            self.assertEqual(len(self.batched("release")), 600)
            self.assertLess(self.relay.count("/batch"), 200)
            held = self.node.call("GET", f"/v1/leases?prefix={self.key}")
            self.assertEqual(len(held["leases"]), 1)

        threads = threading.active_count()
        with mock.patch("miwnode._batch.HEDGE_AFTER", PATIENCE):
            self.run_async(test)

    def test_release_needs_no_thread_after_a_cancellation(self):
        async def test(client):
            with self.assertRaises(asyncio.TimeoutError):
                await asyncio.wait_for(client.acquire(f"{self.key}-held"), 0.3)
            lease = await client.acquire(self.key)
            with mock.patch.object(lease._bridge, "clean_up") as in_thread:
                await lease.release()
            in_thread.assert_not_called()
            self.assertEqual(self.node.lease(self.key), {})

        with self.client(self.node.socket).lease(f"{self.key}-held"):
            with mock.patch("miwnode._batch.HEDGE_AFTER", PATIENCE):
                self.run_async(test)

    def test_calls_need_no_sender(self):
        client = self.start()
        client._local()[0].threads.try_start = lambda job: False
        client.acquire(self.key).release()
        self.assertEqual(self.node.lease(self.key), {})
        self.assertEqual(self.relay.count("/batch"), 0)

    def test_gevent(self):
        child = self.python(self.node.url, """
            def work(key):
                for _ in range(20):
                    with client.lease(f"gevent{key}") as lease:
                        assert key not in inside
                        inside.add(key)
                        time.sleep(0)
                        inside.remove(key)
                        tokens.add(lease.token)

            inside, tokens = set(), set()
            gevent.joinall([gevent.spawn(work, i % 16) for i in range(32)])
            print(len(tokens))
        """, GEVENT)
        self.assertEqual(self.read_line(child), "640")

    def test_useless_responses(self):
        def results(*items):
            return response(200, json.dumps({"revision": 1, "results": items}))

        client = self.start()
        batcher = client._local()[1].batcher
        overloaded = {"error": {"code": "overloaded", "message": ""}}
        for reply in (
            response(502), response(200, '{"revision": 1'), HANG, results(),
            response(200, '{"revision": 1}'), results(None), results({}),
            results({"status": 200, "body": {}}), results({"status": 500}),
            results({"status": 429, "body": overloaded}),
        ):
            self.on("/batch", reply)
            batcher._paused_until = 0
            lease = client.acquire(self.key)
            batcher._paused_until = 0
            lease.release()
            self.assertEqual(self.node.lease(self.key), {})

    def test_refused_route_is_not_tried_again(self):
        client = self.start()
        self.on("/batch", response(404, "{}"))
        for _ in range(5):
            client.acquire(self.key).release()
            time.sleep(0.3)
        self.assertEqual(self.relay.count("/batch"), 1)

    def test_lost_response_is_repeated_for_the_same_grant(self):
        def record(body, forward):
            reply = lose(body, forward)
            tokens.append(self.node.lease(self.key).get("token"))
            return reply

        client, tokens = self.start(), []
        self.on("/batch", record)
        lease = client.acquire(self.key)
        client._local()[1].batcher._paused_until = 0
        eventually("the batch is served", lambda: tokens)
        lease.release()
        eventually("the next is served", lambda: len(tokens) == 2)
        self.assertEqual(tokens, [lease.token, None])

    def test_batch_arrives_after_the_release(self):
        client, send = self.start(), self.delay("/batch")
        client.acquire(self.key).release()
        send()
        self.wait_free()

    def test_cancelled_acquire(self):
        async def test(client):
            send = self.delay("/batch")
            calls = [
                asyncio.create_task(client.acquire(key))
                for key in (self.key, f"{self.key}-kept")]
            await asyncio.to_thread(
                eventually, "it is sent", lambda: self.batched("acquire"))
            calls[0].cancel()
            await asyncio.wait(calls[:1])
            send()
            self.wait_free()
            self.assert_undisturbed(await calls[1])

        self.run_async(test)

    def test_cancellation_at_any_turn_leaves_no_grant(self):
        async def test(client):
            async def lock():
                async with client.lease(self.key):
                    await asyncio.sleep(0)

            for turns in range(40):
                task = asyncio.create_task(lock())
                for _ in range(turns):
                    await asyncio.sleep(0)
                    time.sleep(0.002)
                while task.cancel():
                    await asyncio.sleep(0)
                self.wait_free()

        self.run_async(test)

    def test_loop_closes_during_a_batch(self):
        client = miwnode.aio.Client(self.relay.url, ttl=60)
        self.addCleanup(client._client.close)
        bystander = client._client.acquire(f"{self.key}-bystander")
        background(client._client.acquire, "taken")
        self.node.wait_queued("taken")
        loop = asyncio.new_event_loop()
        loop.set_exception_handler(lambda *_: None)
        task = loop.create_task(client.acquire(self.key))
        loop.call_soon(loop.stop)
        loop.run_forever()
        eventually("it is granted", lambda: self.node.lease(self.key))
        loop.close()
        self.wait_free()
        client._client.acquire(self.key, timeout=SOON).release()
        self.assert_undisturbed(bystander)
        del task
        gc.collect()

    def test_interrupt_at_any_call_leaves_no_grant(self):
        client = self.start()

        def interrupt(frame, event, arg):
            generator = frame.f_code.co_flags & inspect.CO_GENERATOR
            if frame.f_globals["__name__"].startswith("miwnode."):
                if not generator and next(calls) == point:
                    raise KeyboardInterrupt

        for point in itertools.count():
            calls = itertools.count()
            try:
                sys.settrace(interrupt)
                with client.lease(self.key, timeout=SOON):
                    pass
                break
            except KeyboardInterrupt:
                pass
            finally:
                sys.settrace(None)
            client.acquire(self.key, timeout=SOON).release()
        self.assertGreater(len(self.batched("release")), 1)

    def test_interrupt_during_a_batch_spares_the_other_callers(self):
        child = self.python(self.relay.url, STANDBY + """
input()
kept = []
other = threading.Timer(0.1, lambda: kept.append(client.acquire("spared")))
try:
    other.start()
    client.acquire("interrupted")
except KeyboardInterrupt:
    print("interrupted")
other.join()
input()
print(kept[0].valid, client.acquire("interrupted").valid)
""")
        self.node.wait_queued("taken")
        send = self.delay("/batch")
        print(file=child.stdin, flush=True)
        eventually("one is sent", lambda: self.batched("acquire"))
        time.sleep(0.2)
        child.send_signal(signal.SIGINT)
        self.assertEqual(self.read_line(child), "interrupted")
        send()
        self.wait_free("interrupted")
        print(file=child.stdin, flush=True)
        self.assertEqual(self.read_line(child), "True True")

    def test_fork_with_leases_and_a_batch_in_flight(self):
        for prelude in "", GEVENT:
            self.node.wait_queued("taken", 0)
            self.relay.requests.clear()
            child = self.python(self.relay.url, STANDBY + """
import logging, select, warnings
logging.disable()
warnings.simplefilter("ignore")

def step():
    select.select([0], [], [])
    os.read(0, 1)

def acquire():
    try:
        leases.append(client.acquire(key + "b"))
    except miwnode.ClosedError:
        miwnode._fork.before_thread_exit()

key = str(os.getpid())
step()
leases = [client.acquire(key + "a")]
print(key)
step()
caller = threading.Thread(target=acquire)
caller.start()
step()
if not os.fork():
    caller.join()
    leases[0].release()
    with client.lease(key + "c"):
        print([x.valid for x in leases], client.try_acquire(key + "a"))
    client.close()
    os._exit(0)
os.wait()
caller.join()
print([x.valid for x in leases])
step()
""", prelude)
            self.node.wait_queued("taken")
            print(file=child.stdin, flush=True)
            key, send = self.read_line(child), self.delay("/batch")
            print(file=child.stdin, flush=True)
            eventually("it is sent", lambda: len(self.batched("acquire")) == 2)
            print(file=child.stdin, flush=True)
            self.assertEqual(self.read_line(child), "[False] None")
            send()
            self.assertEqual(self.read_line(child), "[True, True]")
            self.assertEqual(len(self.batched("acquire")), 2)
            self.assertEqual(self.batched("release"), [])
            self.assertTrue(self.node.lease(key + "a"))
            self.assertTrue(self.node.lease(key + "b"))
            child.kill()
