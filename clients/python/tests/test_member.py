"""Group members on one real node."""

import queue
import signal
import threading
from unittest import mock

import miwnode
from miwnode import _http

from .cluster import PATIENCE, TestCase, background, cli, eventually


class MemberTest(TestCase):
    @classmethod
    def setUpClass(cls):
        [cls.node] = cls.start_nodes(1)

    def setUp(self):
        self.group = self._testMethodName
        self.node.call(
            "PUT", f"/v1/groups/{self.group}", assigner="balanced",
            workloads=[{"key": "a"}, {"key": "b"}])
        self.client = miwnode.Client(self.node.socket, ttl=5)
        self.addCleanup(self.client.close)

    def test_share_drain_and_leave(self):
        running, overlaps = {}, []

        def work_as(name):
            def work(lease):
                if running.setdefault(lease.workload, name) != name:
                    overlaps.append(lease)
                lease.wait()
                del running[lease.workload]
            return work

        def owners(*want):
            eventually(want, lambda: tuple(sorted(running.values())) == want)

        with self.client.join(self.group, work_as("x")) as x:
            owners("x", "x")
            with self.client.join(self.group, work_as("y")):
                owners("x", "y")
                cli("drain", x.instance_id, "--addr", self.node.socket)
                owners("y", "y")
                cli("undrain", x.instance_id, "--addr", self.node.socket)
                owners("x", "y")
            owners("x", "x")
        self.assertEqual((running, overlaps), ({}, []))
        self.assertEqual(self.node.lease(f"{self.group}/a"), {})

    def test_lease_is_kept_until_the_work_returns(self):
        started, finish = queue.Queue(), threading.Event()

        def work(lease):
            started.put(lease)
            finish.wait()

        member = self.client.join(self.group, work, workloads=["b"])
        lease = started.get(timeout=PATIENCE)
        self.assertEqual(lease.workload, "b")
        left = background(member.leave)
        self.assertTrue(lease.wait(PATIENCE))
        self.assertFalse(member.wait(5))  # a whole TTL
        self.assertTrue(lease.valid)
        self.assertEqual(self.node.lease(lease.key)["token"], lease.token)
        finish.set()
        left.result(PATIENCE)
        self.assertEqual(self.node.lease(lease.key), {})
        self.assertTrue(started.empty())

    def test_grant_during_the_leave_is_released(self):
        started, finish = queue.Queue(), threading.Event()
        leaving, granted = threading.Event(), threading.Event()
        self.addCleanup(finish.set)
        path, late = f"/v1/groups/{self.group}", f"{self.group}/b"
        run = _http.Exchange.run

        def work(lease):
            started.put(lease.workload)
            finish.wait()

        def grant_first(exchange, method, target, *args):
            if "/leave" in target:
                leaving.set()
                granted.wait(PATIENCE)
                # The call may have given up on this attempt.
                exchange = _http.Exchange(exchange.node)
            elif "/release" in target:
                granted.wait(PATIENCE)
            return run(exchange, method, target, *args)

        self.node.call("POST", path + "/pause", workload="b")
        member = self.client.join(self.group, work)
        self.assertEqual(started.get(timeout=PATIENCE), "a")
        with mock.patch.object(_http.Exchange, "run", grant_first):
            left = background(member.leave)
            self.assertTrue(leaving.wait(PATIENCE))
            self.node.call("POST", path + "/resume", workload="b")
            eventually("b is granted", lambda: self.node.lease(late))
            granted.set()
            eventually("b is released", lambda: not self.node.lease(late))
        self.assertTrue(self.node.lease(f"{self.group}/a"))
        finish.set()
        left.result(PATIENCE)
        self.assertTrue(started.empty())

    def test_return_keeps_the_grant_and_failure_releases_it(self):
        tokens = []

        def work(lease):
            tokens.append(lease.token)
            if len(tokens) == 2:
                raise OSError("disk full")

        with self.assertLogs("miwnode", "ERROR"):
            with self.client.join(self.group, work, workloads=["a"]):
                eventually("it runs again", lambda: len(tokens) >= 3)
        self.assertEqual(tokens[0], tokens[1])
        self.assertGreater(tokens[2], tokens[1])
        self.assertIn("disk full", cli(
            "events", "--since", 0, "--count", 1, "--type", "workload.failed",
            "--key", f"{self.group}/a", "--addr", self.node.socket))

    def test_joins_again_after_a_pause(self):
        child = self.python(self.node.socket, f"""
            import logging
            logging.disable()

            def work(lease):
                print(lease.token)
                lease.wait()
                print("valid", lease.valid)

            client.join("{self.group}", work, workloads=["a"]).wait()
        """)
        token = int(self.read_line(child))
        child.send_signal(signal.SIGSTOP)
        eventually(
            "it has expired", lambda: not self.node.lease(f"{self.group}/a"))
        child.send_signal(signal.SIGCONT)
        self.assertEqual(self.read_line(child), "valid False")
        self.assertGreater(int(self.read_line(child)), token)

    def test_unknown_group(self):
        with self.assertRaises(miwnode.APIError) as caught:
            self.client.join("missing", print)
        self.assertEqual(caught.exception.code, "not_found")

    def test_put_group(self):
        self.client.put_group("a%b ?", {"x": 2.5}, assigner="primary")
        group = self.node.call("GET", "/v1/groups/a%25b%20%3F")
        self.assertEqual(group["assigner"], "primary")
        self.assertEqual(
            [(w["key"], w["weight"]) for w in group["workloads"]],
            [("x", 2.5)])
        for args in (("a/../b", []), ("g", "ab"), ("g", [1]), ("g", {"a": 0})):
            with self.assertRaises(miwnode.ConfigError):
                self.client.put_group(*args)

    def test_workload_without_a_thread_fails(self):
        start = mock.patch(
            "miwnode._run.RunThread.start", side_effect=RuntimeError("limit"))
        with start, self.assertLogs("miwnode", "ERROR"):
            with self.client.join(self.group, print):
                self.assertIn("limit", cli(
                    "events", "--since", 0, "--count", 1, "--type",
                    "workload.failed", "--key", f"{self.group}/a",
                    "--addr", self.node.socket))
