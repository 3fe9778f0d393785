"""Keep-alive responses that lag or list only changes."""

import unittest
from unittest import mock

from miwnode import UnavailableError
from miwnode._fork import Origin
from miwnode._session import Session
from miwnode._shared import Hold, SharedSession
from miwnode._time import now
from miwnode._transport import Response

from .cluster import PATIENCE, background, eventually


class ResponseCase(unittest.TestCase):
    def respond(self, revision, states, trusted_for="100s", **fields):
        leases = [
            {"key": "g/a", "token": token, "state": state, "workload": "a"}
            for token, state in states.items()]
        self.session._apply(Response({
            "revision": revision, "trusted_for": trusted_for, "leases": leases,
            **fields,
        }, now()))


class ResponseTest(ResponseCase):
    def setUp(self):
        transport = mock.Mock(origin=Origin())
        self.session = Session(transport, "name", 60, lambda: None)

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


class AcquireTest(ResponseCase):
    def setUp(self):
        self.session = SharedSession(
            mock.Mock(origin=Origin()), mock.Mock(), "name", 60, lambda: None)

    def hold(self, inherits=0):
        hold = Hold(str(now()), "g/a", lambda: None, print, now() + inherits)
        self.session.admit(hold)
        return hold

    def grant(self, token, revision=0):
        return {
            "key": "g/a", "token": token, "revision": revision or token,
            "inherit": True}

    def test_does_not_refute_an_acquire(self):
        self.respond(5, {})
        check = mock.Mock()
        lease = background(
            self.session.confirm, self.hold(), self.grant(8),
            now() + PATIENCE, check)
        self.assertTrue(self.session._renew_now.wait(PATIENCE))
        self.respond(6, {})
        check.reset_mock()
        eventually("it has looked again", lambda: check.call_count > 1)
        self.respond(9, {8: "held"})
        self.assertTrue(lease.result(PATIENCE).valid)

    def test_inherited_validity(self):
        inherit, grant = self.session.inherit, self.grant(8)
        self.respond(5, {})
        self.assertIsNone(inherit(self.hold(40), {**grant, "inherit": False}))
        self.assertIsNone(inherit(self.hold(29), grant))
        lease = inherit(self.hold(40), grant)
        self.assertTrue(self.session._renew_now.wait(0))
        self.respond(7, {}, "900s")
        self.assertTrue(0 < lease.remaining <= 40, lease.remaining)
        self.respond(8, {8: "held"})
        self.assertGreater(lease.remaining, 40)
        self.respond(9, {})
        self.assertIsNone(inherit(self.hold(40), grant))

    def test_grants_arrive_in_any_order(self):
        self.respond(5, {})
        late, early = (
            self.session.inherit(self.hold(40), self.grant(token))
            for token in (9, 7))
        self.respond(8, {})
        self.assertEqual((late.valid, early.valid), (True, False))

    def test_keep_alive_overtakes_the_response(self):
        held, revoked = self.hold(40), self.hold(40)
        self.respond(9, {7: "held", 8: "revoking"})
        self.assertGreater(
            self.session.inherit(held, self.grant(7)).remaining, 40)
        self.assertIsNone(self.session.inherit(revoked, self.grant(8)))
