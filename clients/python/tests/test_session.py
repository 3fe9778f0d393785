"""Keep-alive responses that lag or list only changes."""

import unittest
from unittest import mock

from miwnode import UnavailableError
from miwnode._fork import Origin
from miwnode._session import Session
from miwnode._time import now
from miwnode._transport import Response

from .cluster import PATIENCE, background, eventually


class ResponseTest(unittest.TestCase):
    def setUp(self):
        transport = mock.Mock(origin=Origin())
        self.session = Session(transport, "name", 60, lambda: None)

    def respond(self, revision, states, trusted_for="100s", **fields):
        leases = [
            {"key": "g/a", "token": token, "state": state, "workload": "a"}
            for token, state in states.items()]
        self.session._apply(Response({
            "revision": revision, "trusted_for": trusted_for, "leases": leases,
            **fields,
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

    def test_changes_apply_to_the_last_list(self):
        self.respond(5, {2: "held", 3: "held", 4: "held"}, leases_revision=4)
        kept, ended, revoked = self.session.leases.values()
        self.respond(
            9, {4: "revoking", 8: "held"}, since=4, ended=[3],
            leases_revision=8)
        self.respond(9, {}, "900s", unchanged=True, leases_revision=8)
        self.assertEqual(list(self.session.leases), [2, 4, 8])
        self.assertEqual((ended.valid, revoked.valid), (False, False))
        with self.assertRaises(UnavailableError):
            self.respond(9, {}, "5000s", since=7, leases_revision=9)
        self.assertTrue(100 < kept.remaining <= 900, kept.remaining)
        self.respond(9, {8: "held"})  # from a node of an earlier release
        self.assertFalse(kept.valid)
        self.assertEqual(self.session._list_revision, 0)

    def test_inherited_validity(self):
        inherit = self.session.inherit
        grant = {"key": "k", "token": 8, "revision": 8, "inherit": True}
        self.respond(5, {})
        self.assertIsNone(inherit({**grant, "inherit": False}, now() + 40))
        self.assertIsNone(inherit(grant, now() + 29))
        lease = inherit(grant, now() + 40)
        self.assertTrue(self.session._renew_now.is_set())
        self.respond(7, {}, "900s")
        self.assertTrue(0 < lease.remaining <= 40, lease.remaining)
        self.respond(8, {8: "held"})
        self.assertGreater(lease.remaining, 40)
        self.respond(9, {})
        self.assertIsNone(inherit(grant, now() + 40))
