"""A holder and a waiter while the nodes of a real cluster fail."""

import time

import miwnode
from miwnode._time import now

from .cluster import PATIENCE, Node, TestCase, background, eventually


class FailoverTest(TestCase):
    @classmethod
    def setUpClass(cls):
        cls.nodes = cls.start_nodes(3)

    def setUp(self):
        self.key = self._testMethodName
        for node in self.nodes:
            node.restore()
        for node in self.nodes:
            node.wait_ready()
        self.leader = eventually("a node leads", lambda: next((
            n for n in self.nodes
            if n.call("GET", "/v1/status")["role"] == "leader"), None))
        self.followers = [n for n in self.nodes if n is not self.leader]
        eventually("all are voters", lambda: self.leader.call(
            "GET", "/v1/status")["quorum"]["alive"] == 3)

    def client(self, first, ttl):
        nodes = sorted(self.nodes, key=lambda node: node is not first)
        client = miwnode.Client([node.url for node in nodes], ttl=ttl)
        self.addCleanup(client.close)
        return client

    def survive(self, fault, node):
        """Fail the node that the holder and the waiter are connected to."""
        witness = next(n for n in self.nodes if n is not node)
        with self.client(node, 15).lease(self.key) as lease:
            waiter = background(self.client(node, 15).acquire, self.key)
            witness.wait_queued(self.key)
            fault(node)
            lease.checkpoint(b"after the fault")
            # Only a keep-alive sent after the fault extends it this far.
            end = now() + 13.5
            eventually("it is renewed", lambda: (
                lease.should_stop or now() + lease.remaining > end))
            self.assertFalse(lease.should_stop)
            self.assertFalse(waiter.done())
        successor = waiter.result(PATIENCE)
        self.assertGreater(successor.token, lease.token)
        self.assertEqual(successor.last_checkpoint(), b"after the fault")

        # The node finds an abandoned acquire, and must not undo the grant.
        node.restore()
        node.wait_ready()
        time.sleep(0.5)
        self.assertEqual(witness.lease(self.key)["token"], successor.token)
        self.assertTrue(successor.valid)

    def test_follower_killed(self):
        self.survive(Node.kill, self.followers[0])

    def test_follower_paused(self):
        self.survive(Node.pause, self.followers[0])

    def test_leader_killed(self):
        self.survive(Node.kill, self.leader)

    def test_leader_paused(self):
        self.survive(Node.pause, self.leader)

    def test_majority_lost(self):
        survivor = self.followers[0]
        with self.assertRaises(miwnode.LeaseLostError):
            with self.client(survivor, 5).lease(self.key) as lease:
                waiter = background(self.client(survivor, 5).acquire, self.key)
                survivor.wait_queued(self.key)
                self.leader.pause()
                self.followers[1].kill()
                with self.assertRaises(miwnode.UnavailableError):
                    self.client(survivor, 5).acquire("other", timeout=1)
                self.assertTrue(lease.wait(PATIENCE))
                eventually("it has expired", lambda: not lease.valid)
        self.assertFalse(waiter.done())
        self.leader.restore()
        self.followers[1].restore()
        self.assertGreater(waiter.result(PATIENCE).token, lease.token)
        self.assertFalse(lease.valid)
