"""Keep-alive responses from nodes whose replicas lag."""

import unittest
from unittest import mock

from miwnode._session import Session
from miwnode._time import now
from miwnode._transport import Response

from .cluster import PATIENCE, background, eventually


class StaleResponseTest(unittest.TestCase):
    def setUp(self):
        self.session = Session(mock.Mock(), "name", 60, lambda: None)

    def respond(self, revision, states, trusted_for="100s"):
        leases = [
            {"key": "g/a", "token": token, "state": state, "workload": "a"}
            for token, state in states.items()]
        self.session._apply(Response({
            "revision": revision, "trusted_for": trusted_for, "leases": leases,
        }, now()))

    def test_does_not_revive_a_grant(self):
        self.respond(5, {4: "held"})
        lease = self.session.leases[4]
        self.respond(9, {})
        self.respond(5, {4: "held"})
        self.assertEqual(self.session.leases, {})
        self.assertFalse(lease.valid)

    def test_neither_ends_nor_renews_a_newer_grant(self):
        self.respond(9, {8: "held"})
        lease = self.session.leases[8]
        self.respond(5, {}, "900s")
        self.assertEqual(self.session.leases, {8: lease})
        self.assertTrue(0 < lease.remaining <= 100, lease.remaining)

    def test_renews_only_a_valid_lease(self):
        self.respond(9, {3: "held", 4: "revoking"})
        self.respond(5, {3: "transferring", 4: "held"}, "900s")
        held, revoked = self.session.leases.values()
        self.assertGreater(held.remaining, 100)
        self.assertFalse(held.should_stop)
        self.assertFalse(revoked.valid)

    def test_does_not_refute_an_acquire(self):
        self.respond(5, {})
        lease = background(
            self.session.confirm, {"token": 8, "revision": 8},
            now() + PATIENCE)
        self.assertTrue(self.session._renew_now.wait(PATIENCE))
        with mock.patch.object(self.session, "check") as check:
            self.respond(6, {})
            eventually("it has looked again", lambda: check.call_count > 1)
        self.respond(9, {8: "held"})
        self.assertTrue(lease.result(PATIENCE).valid)
