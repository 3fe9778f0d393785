"""Leases on one real node."""

import asyncio
import concurrent.futures.thread
import gc
import inspect
import itertools
import signal
import sys
import threading
import time
import types

import miwnode
from miwnode._time import now

from .cluster import PATIENCE, Proxy, TestCase, background, cli, eventually


class IndirectExecutor(concurrent.futures.ThreadPoolExecutor):
    """Calls a job through a second function of its module, as 3.14 does."""

    def submit(self, job):
        def run(self):
            return self()

        module = vars(concurrent.futures.thread)
        return super().submit(types.FunctionType(run.__code__, module), job)


class LeaseTest(TestCase):
    @classmethod
    def setUpClass(cls):
        [cls.node] = cls.start_nodes(1)

    def client(self, addr=None, **options):
        client = miwnode.Client(addr or self.node.socket, **options)
        self.addCleanup(client.close)
        return client

    def proxy(self, text):
        proxy = Proxy(self.node, text)
        self.addCleanup(proxy.close)
        return proxy

    def wait_free(self, key):
        eventually(f"{key} is free", lambda: not self.node.lease(key))

    def test_with_block_holds_and_releases(self):
        client = self.client(name="me")
        with client.lease("with") as lease:
            record = self.node.lease("with")
            self.assertEqual(record["token"], lease.token)
            self.assertEqual(record["holder"]["name"], "me")
            self.assertTrue(lease.valid)
            self.assertFalse(lease.wait(0.01))
        self.assertFalse(lease.valid)
        self.assertEqual(lease.remaining, 0)
        self.assertEqual(self.node.lease("with"), {})
        with self.assertRaises(KeyError), client.lease("with") as second:
            raise KeyError
        self.assertGreater(second.token, lease.token)
        self.assertEqual(self.node.lease("with"), {})
        with client.lease("with") as third:
            third.release()
            self.assertEqual(self.node.lease("with"), {})

    def test_try_timeout_and_wait(self):
        other = self.client(self.node.url)
        with self.client(name="first").lease("busy") as lease:
            self.assertIsNone(other.try_acquire("busy"))
            with self.assertRaisesRegex(miwnode.LeaseHeldError, "by first"):
                other.acquire("busy", timeout=0)
            began = now()
            with self.assertRaises(miwnode.LeaseHeldError):
                other.acquire("busy", timeout=1)
            self.assertGreaterEqual(now() - began, 1)
            self.node.wait_queued("busy", 0)
            waiter = background(other.acquire, "busy")
            self.node.wait_queued("busy")
        self.assertGreater(waiter.result(PATIENCE).token, lease.token)

    def test_threads_exclude_each_other(self):
        client, inside, tokens = self.client(), threading.Lock(), []

        def work():
            for _ in range(5):
                with client.lease("threads") as lease:
                    self.assertTrue(inside.acquire(blocking=False))
                    tokens.append(lease.token)
                    time.sleep(0.01)
                    inside.release()

        for future in [background(work) for _ in range(4)]:
            future.result(PATIENCE)
        self.assertEqual(tokens, sorted(set(tokens)))
        self.assertEqual(len(tokens), 20)

    def test_revoked_holder_still_excludes_other_threads(self):
        client = self.client(ttl=5)
        with self.assertRaisesRegex(miwnode.LeaseLostError, "revoked"):
            with client.lease("revoked") as lease:
                self.node.call(
                    "POST", "/v1/leases/revoke", key="revoked",
                    token=lease.token, reason="test")
                self.assertTrue(lease.wait(PATIENCE))
                self.assertFalse(lease.valid)
                self.wait_free("revoked")
                other = background(client.try_acquire, "revoked")
                self.assertIsNone(other.result(PATIENCE))
        self.assertTrue(client.try_acquire("revoked").valid)

    def test_transfer_lets_the_work_finish(self):
        call = self.node.call
        with self.client(ttl=5).lease("moved") as lease:
            target = call("POST", "/v1/sessions", ttl="60s", instance=True)
            waiter = background(
                call, "POST", "/v1/leases/acquire", key="moved", wait="60s",
                session_id=target["session_id"])
            self.node.wait_queued("moved")
            call("POST", "/v1/leases/transfer", key="moved",
                 token=lease.token, to=target["instance_id"])
            self.assertTrue(lease.wait(PATIENCE))
            end = now() + lease.remaining
            eventually(
                "it is renewed", lambda: now() + lease.remaining > end + 0.5)
            self.assertFalse(waiter.done())
        self.assertGreater(waiter.result(PATIENCE)["token"], lease.token)

    def test_min_hold(self):
        with self.client().lease("daily", min_hold=600):
            pass
        with self.assertRaisesRegex(miwnode.LeaseHeldError, "minimum hold"):
            self.client().acquire("daily", timeout=0)

    def test_refused_requests(self):
        with self.assertRaises(miwnode.APIError) as caught:
            self.client().acquire("miw/x")
        self.assertEqual(caught.exception.code, "invalid_argument")
        with self.assertRaisesRegex(miwnode.APIError, "between 2s and"):
            self.client(ttl=0.5).acquire("short")

    def test_lost_response_is_retried_for_the_same_grant(self):
        proxy = self.proxy(b"/acquire")
        waiter = background(self.client(proxy.url).acquire, "retry")
        self.assertTrue(proxy.dropped.wait(PATIENCE))
        token = self.node.lease("retry")["token"]
        proxy.text = None
        self.assertEqual(waiter.result(PATIENCE).token, token)

    def test_uncertain_acquire_leaves_no_grant(self):
        proxy = self.proxy(b"/acquire")
        client = self.client(proxy.url, ttl=60)
        with self.assertRaises(miwnode.UnavailableError):
            client.acquire("uncertain", timeout=3)
        self.assertTrue(proxy.dropped.is_set())
        self.client().acquire("uncertain", timeout=20)  # before any expiry

    def test_interrupted_acquire_leaves_no_grant(self):
        proxy = self.proxy(b"/acquire")
        child = self.python(proxy.url, """
            client = miwnode.Client(ttl=60)
            try:
                client.acquire("ctrl-c")
            except KeyboardInterrupt:
                print("interrupted")
            input()
            print(client.acquire("ctrl-c").valid)
        """)
        self.assertTrue(proxy.dropped.wait(PATIENCE))
        child.send_signal(signal.SIGINT)
        self.assertEqual(self.read_line(child), "interrupted")
        self.client().acquire("ctrl-c", timeout=20).release()
        proxy.text = None
        print(file=child.stdin, flush=True)
        self.assertEqual(self.read_line(child), "True")

    def test_interrupt_at_any_call_leaves_no_grant(self):
        client = self.client(ttl=60)

        def interrupt(frame, event, arg):
            # Unlike a signal, a trace function that raises while a generator
            # resumes skips its finally clause in Python 3.9.
            if frame.f_code.co_flags & inspect.CO_GENERATOR:
                return
            if frame.f_globals["__name__"].startswith("miwnode."):
                calls.append(frame.f_code.co_name)
                if len(calls) == point:
                    raise KeyboardInterrupt

        # Interrupt the first call, then the second, until none is left.
        for point in itertools.count(1):
            calls = []
            try:
                sys.settrace(interrupt)
                with client.lease("anywhere", timeout=20):
                    pass
                break
            except KeyboardInterrupt:
                pass
            finally:
                sys.settrace(None)
            client.acquire("anywhere", timeout=20).release()
        self.assertIn("release", calls)
        self.assertLess(len(calls), point)

    def test_forked_child_neither_holds_nor_releases(self):
        child = self.python(self.node.url, """
            with client.lease("fork") as lease:
                pid = os.fork()
                if pid:
                    os.waitpid(pid, 0)
                    print("parent", lease.valid, lease.token)
                    input()
            if not pid:
                with client.lease("own") as own:
                    taken = client.try_acquire("fork")
                    print("child", lease.valid, own.valid, taken)
        """)
        self.assertEqual(self.read_line(child), "child False True None")
        line = self.read_line(child)
        token = self.node.lease("fork")["token"]
        self.assertEqual(line, f"parent True {token}")

    def test_close_ends_waits_and_releases_nothing(self):
        client = self.client()
        lease = client.acquire("mine")
        with self.client().lease("theirs"):
            waiter = background(client.acquire, "theirs")
            self.node.wait_queued("theirs")
            client.close()
            with self.assertRaises(miwnode.ClosedError):
                waiter.result(PATIENCE)
            self.node.wait_queued("theirs", 0)
        self.assertTrue(lease.wait(PATIENCE))
        self.assertEqual(self.node.lease("mine")["token"], lease.token)
        lease.release()
        self.assertEqual(self.node.lease("mine"), {})
        self.assertIn("released", cli(
            "history", "--key", "mine", "--addr", self.node.socket))
        with self.assertRaises(miwnode.ClosedError):
            client.acquire("mine")

    def test_only_the_result_of_a_cancelled_call_is_released(self):
        self.cancel_a_call(concurrent.futures.ThreadPoolExecutor(), "direct")

    def test_cancelled_call_that_the_executor_makes_indirectly(self):
        self.cancel_a_call(IndirectExecutor(), "indirect")

    def cancel_a_call(self, executor, prefix):
        unnamed, dropped, cancelled = (f"{prefix}{i}" for i in range(3))
        client = self.client(self.node.socket, ttl=5)
        client.acquire(unnamed)
        other = self.client().acquire(cancelled)

        async def main():
            asyncio.get_running_loop().set_default_executor(executor)
            await asyncio.to_thread(client.acquire, dropped)
            call = asyncio.create_task(
                asyncio.to_thread(client.acquire, cancelled))
            await asyncio.to_thread(self.node.wait_queued, cancelled, 1)
            call.cancel()
            other.release()

        def free():
            gc.collect()
            return not self.node.lease(cancelled)

        with self.assertLogs("miwnode", "WARNING"):
            asyncio.run(main())
            eventually("it is free", free)
        self.assertTrue(self.node.lease(dropped))
        self.assertTrue(self.node.lease(unnamed))
