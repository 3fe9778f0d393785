"""Work that hangs or misbehaves, on one real node."""

import logging
import os
import queue
import signal
import threading
import time

import miwnode

from .cluster import PATIENCE, TestCase, cli, eventually


class Unprintable(BaseException):
    def __repr__(self):
        raise SystemExit

    __str__ = __repr__


class Nameless(Exception):
    def __repr__(self):
        return ""


class FaultyHandler(logging.Handler):
    def emit(self, record):
        raise OSError("the log is full")


class StallTest(TestCase):
    @classmethod
    def setUpClass(cls):
        [cls.node] = cls.start_nodes(1)

    def setUp(self):
        self.name = self._testMethodName
        self.client = miwnode.Client(self.node.socket)
        self.addCleanup(self.client.close)
        logger, handler = logging.getLogger("miwnode"), FaultyHandler()
        logger.addHandler(handler)
        self.addCleanup(logger.removeHandler, handler)

    def put_group(self, *keys):
        self.node.call(
            "PUT", f"/v1/groups/{self.name}",
            workloads=[{"key": key} for key in keys])

    def failure(self, key):
        return cli(
            "events", "--since", 0, "--count", 1, "--type", "workload.failed",
            "--key", key, "--addr", self.node.socket)

    def test_stalled_block_fails(self):
        with self.assertRaises(miwnode.StalledError):
            with self.client.lease(self.name, stall_timeout=0.1) as lease:
                self.assertTrue(lease.wait(PATIENCE))
        self.assertRegex(
            self.failure(self.name),
            "stalled: no heartbeat for 0.1s, at .*test_stalled_block_fails")

    def test_stuck_work_keeps_its_lease(self):
        started, resolved = queue.Queue(), threading.Event()

        def deadlock(lease):
            started.put(lease)
            resolved.wait(PATIENCE)

        self.put_group("a")
        with self.client.join(self.name, deadlock, stall_timeout=0.1):
            lease = started.get(timeout=PATIENCE)
            eventually(
                "it is stuck", lambda: self.node.lease(lease.key).get("stuck"))
            held = self.node.lease(lease.key)
            self.assertEqual(held["token"], lease.token)
            self.assertIn("in deadlock", held["stuck"]["detail"])
            self.assertTrue(lease.should_stop)
            resolved.set()
            retry = started.get(timeout=PATIENCE)
        self.assertGreater(retry.token, lease.token)
        self.assertIn("stalled: ", self.failure(lease.key))

    def test_slow_cleanup_is_no_failure(self):
        with self.client.lease(self.name, stall_timeout=0.2) as lease:
            lease._ask_to_stop()
            eventually(
                "it is stuck", lambda: self.node.lease(lease.key).get("stuck"))
            self.assertRegex(
                self.node.lease(lease.key)["stuck"]["detail"],
                "^no heartbeat for 0.2s while stopping")

    def test_heartbeats_and_a_pause_are_no_stall(self):
        child = self.python(self.node.socket, f"""
            lease = miwnode.Client().acquire("{self.name}", stall_timeout=1)
            print("held")
            os.kill(os.getpid(), signal.SIGSTOP)
            for _ in range(8):
                time.sleep(0.2)
                lease.heartbeat()
            print(lease.should_stop)
        """)
        self.assertEqual(self.read_line(child), "held")
        os.waitpid(child.pid, os.WUNTRACED)
        time.sleep(1.2)
        child.send_signal(signal.SIGCONT)
        self.assertEqual(self.read_line(child), "False")

    def test_every_misbehavior_is_a_failure(self):
        errors = {
            e.__name__: e
            for e in (SystemExit, KeyboardInterrupt, Unprintable, Nameless)}

        def work(lease):
            if lease.workload in errors:
                raise errors[lease.workload]
            return (step for step in ())

        self.put_group("generator", *errors)
        with self.client.join(self.name, work):
            for key in ("generator", *errors):
                self.assertRegex(
                    self.failure(f"{self.name}/{key}"), f"/{key}.*{key}")

    def test_invalid_timeout(self):
        for timeout in (-1, 0.01, "2s", float("nan")):
            with self.assertRaisesRegex(miwnode.ConfigError, "stall_timeout"):
                self.client.try_acquire(self.name, stall_timeout=timeout)
