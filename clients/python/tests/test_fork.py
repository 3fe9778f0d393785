"""Forked children, with native threads and with gevent's, which survive."""

import os
import signal
import textwrap
from contextlib import suppress

import miwnode

from .cluster import PATIENCE, TestCase, end, eventually

GEVENT = "import gevent.monkey; gevent.monkey.patch_all()\n"
WARNING = "does not run the work that it inherited.*after the fork"

# Every warning and traceback becomes a line that a test must expect.
COMMON = """
import asyncio, miwnode.aio, multiprocessing, select, subprocess, threading
import logging, warnings
warnings.simplefilter("ignore", DeprecationWarning)  # fork with threads
os.dup2(1, 2)
os.setpgrp()
parent, started = os.getpid(), threading.Event()

def say(*words):
    who = "parent" if os.getpid() == parent else "child"
    os.write(1, " ".join(map(str, (who, *words))).encode() + b"\\n")

def await_test():
    select.select([0], [], [])
    os.read(0, 1)
"""


class ForkCase(TestCase):
    prelude = ""

    @classmethod
    def setUpClass(cls):
        [cls.node] = cls.start_nodes(1)

    def setUp(self):
        self.key = self._testMethodName
        self.client = miwnode.Client(self.node.socket)
        self.addCleanup(self.client.close)
        self.group = f"group-{self.key}"
        self.client.put_group(self.group, ["a"])

    def start(self, source):
        names = f"key, group = {self.key!r}, {self.group!r}\n"
        self.process = self.python(
            self.node.url, COMMON + names + textwrap.dedent(source),
            self.prelude)
        self.addCleanup(self.end_children)

    def end_children(self):
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)

    def proceed(self):
        print(file=self.process.stdin, flush=True)

    def expect(self, *patterns):
        for pattern in patterns:
            self.assertRegex(self.read_line(self.process), pattern)

    def expect_end(self):
        self.process.stdin.close()
        self.expect("^$")

    def assert_held(self):
        for key in self.key, f"{self.group}/a":
            self.assertEqual(self.node.lease(key).get("state"), "held")


class NativeTest(ForkCase):
    def test_only_a_child_that_drops_work_warns(self):
        self.start("""
            lease = client.acquire(key)
            member = client.join(group, miwnode.Lease.wait)
            for call in lease.release, member.leave, lease.wait, member.wait:
                if not os.fork():
                    say(call(), call())
                    sys.exit()
                os.wait()
        """)
        self.expect(*["child None"] * 2, *[WARNING, "child True True"] * 2)
        self.expect_end()

    def test_asyncio_child_does_not_wait_for_the_parents_loop(self):
        self.start("""
            async def work(lease):
                started.set()
                await lease.wait()

            async def child(lease, member):
                say(await lease.wait(), await member.wait())
                await block.__aexit__(None, None, None)
                await member.leave()
                async with client.lease("own") as own:
                    say(lease.valid, own.valid)

            async def main():
                async with block as lease, client.join(group, work) as member:
                    while not started.is_set():
                        await asyncio.sleep(0.01)
                    if not os.fork():
                        asyncio.run(child(lease, member))
                        os._exit(0)
                    await_test()

            client = miwnode.aio.Client()
            block = client.lease(key)
            asyncio.run(main())
        """)
        self.expect(WARNING, "child True True", "child False True")
        self.assert_held()
        self.expect_end()


class GeventTest(ForkCase):
    prelude = GEVENT

    def test_child_neither_works_nor_renews(self):
        self.start("""
            def work(lease):
                say("starts", lease.workload)
                started.set()
                lease.wait()
                try:
                    lease.checkpoint(b"")
                except miwnode.LeaseLostError:
                    say("stops", lease.workload)

            client.acquire(key)
            client.join(group, work, stall_timeout=600)
            started.wait()
            os.fork()
            await_test()
        """)
        self.expect("parent starts a", WARNING, "child stops a")
        self.client.put_group(self.group, ["a", "b"])
        self.expect("parent starts b")
        self.assert_held()
        end(self.process)
        eventually("the lease expires", lambda: not self.node.lease(self.key))
        self.expect_end()

    def test_child_leaves_the_blocks_and_opens_its_own_session(self):
        self.start("""
            def work(lease):
                started.set()
                lease.wait()

            with client, client.lease(key), client.join(group, work) as member:
                started.wait()
                if os.fork():
                    say(os.wait()[1])
                    await_test()
                else:
                    member.leave()
                    time.sleep(1)
                    with client.lease("own") as own:
                        say(own.valid, client.try_acquire(key))
            time.sleep(0.5)
        """)
        self.expect(WARNING, "child True None", "parent 0")
        self.assert_held()
        self.expect_end()

    def test_waiting_acquires_continue_only_in_the_parent(self):
        held = self.client.acquire(self.key)
        self.start("""
            def standby():
                try:
                    with client.lease(key):
                        say("holds")
                except miwnode.ClosedError as e:
                    say(e)

            waiters = [gevent.spawn(standby) for _ in range(2)]
            await_test()
            os.fork()
            gevent.joinall(waiters)
        """)
        self.node.wait_queued(self.key)
        self.proceed()
        self.expect(WARNING, *["child the call began before a fork"] * 2)
        held.release()
        self.expect("parent holds", "parent holds")
        self.expect_end()

    def test_child_leaves_a_response_to_the_parent(self):
        self.start("""
            import socket
            server = socket.create_server(("127.0.0.1", 0))
            client = miwnode.Client(
                "http://127.0.0.1:%d" % server.getsockname()[1], timeout=20)

            def call():
                try:
                    say(client.put_group(group, ["a"]))
                except miwnode.Error as e:
                    say(type(e).__name__)

            caller = gevent.spawn(call)
            conn, _ = server.accept()
            while not conn.recv(65536).endswith(b"}"):
                pass
            conn.sendall(b'HTTP/1.1 200 OK\\r\\nContent-Length: 14\\r\\n\\r\\n'
                         b'{"revision":1}')
            done, child_end = os.pipe()
            if os.fork():
                os.close(child_end)
                os.read(done, 1)  # blocks every thread until the child exits
            caller.join()
        """)
        self.expect("child ClosedError", "parent None")
        self.expect_end()

    def test_child_does_not_join_again(self):
        self.start("""
            def work(lease):
                say("starts")
                if not started.is_set():
                    started.set()
                    lease.wait()
                    stopping.set()
                    forked.wait()
                lease.wait()

            stopping, forked = threading.Event(), threading.Event()
            member = client.join(group, work)
            started.wait()
            member._session.valid_until = 0
            stopping.wait()
            time.sleep(0.3)
            logging.disable()
            pid = os.fork()
            forked.set()
            if pid:
                os.waitpid(pid, 0)
                await_test()
            else:
                select.select([0], [], [])
        """)
        self.expect("parent starts", "parent starts")
        self.client.put_group(self.group, "a b c d".split())
        self.expect(*["parent starts"] * 3)
        self.expect_end()

    def test_work_starts_processes(self):
        self.start("""
            def work(lease):
                subprocess.run(["echo", "subprocess"])
                child = multiprocessing.get_context("fork").Process(
                    target=time.sleep, args=(1,))
                child.start()
                child.join()
                lease.checkpoint(b"")
                say(child.exitcode, lease.should_stop)
                lease.wait()

            with client.join(group, work):
                time.sleep(600)
        """)
        self.expect("subprocess", WARNING, "parent 0 False")

    def test_fork_after_a_release_is_silent(self):
        self.start("""
            client.acquire(key).release()
            os.fork()
            time.sleep(0.5)
        """)
        self.expect_end()
        self.assertEqual(self.process.wait(PATIENCE), 0)
