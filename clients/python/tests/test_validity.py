"""How long a lease counts as valid."""

import signal
import time
from unittest import mock

import miwnode
from miwnode import _http
from miwnode._session import Session
from miwnode._time import now

from .cluster import PATIENCE, TestCase, eventually


class ValidityTest(TestCase):
    @classmethod
    def setUpClass(cls):
        [cls.node] = cls.start_nodes(1)

    def setUp(self):
        self.client = miwnode.Client(self.node.socket, ttl=10)
        self.addCleanup(self.client.close)

    def test_counts_from_sending(self):
        run = _http.Exchange.run

        def late_response(*args):
            body = run(*args)
            time.sleep(1)
            return body

        with mock.patch.object(_http.Exchange, "run", late_response):
            lease = self.client.acquire("late")
            # The node trusts a TTL of 10 s for 9 s.
            self.assertTrue(0 < lease.remaining <= 8, lease.remaining)

    def test_grant_inherits_the_validity_from_before_its_request(self):
        run, sessions = _http.Exchange.run, []

        def renewed_meanwhile(exchange, method, target, *args):
            if "/acquire" in target:
                eventually("it is open", lambda: sessions)
                sessions[0].valid_until += 100
            return run(exchange, method, target, *args)

        def no_keep_alives(session, sent):
            sessions.append(session)

        with mock.patch.object(_http.Exchange, "run", renewed_meanwhile):
            with mock.patch.object(Session, "_keep_alive", no_keep_alives):
                lease = self.client.acquire("inherit", timeout=5)
        self.assertTrue(0 < lease.remaining <= 9, lease.remaining)

    def test_stops_before_it_expires_and_stays_lost(self):
        lease = self.client.acquire("budget")
        with mock.patch("miwnode._lease.now", lambda: lease._deadline - 0.5):
            self.assertEqual((lease.should_stop, lease.valid), (True, True))
        with mock.patch("miwnode._lease.now", lambda: now() + 60):
            self.assertFalse(lease.valid)
        self.assertRaises(miwnode.LeaseLostError, lease.check)

    def test_invalid_at_once_after_a_pause(self):
        # With this switch interval, no other thread runs before the check.
        child = self.python(self.node.socket, """
            import ctypes
            libc = ctypes.PyDLL(None)  # its calls keep the interpreter lock
            try:
                with client.lease("pause") as lease:
                    print(lease.token)
                    sys.setswitchinterval(1000)
                    getattr(libc, "raise")(signal.SIGSTOP)
                    print(lease.valid, lease.should_stop, lease.remaining)
            except miwnode.LeaseLostError as e:
                print(e)
        """)
        token = int(self.read_line(child))
        with self.client.lease("pause", timeout=PATIENCE) as successor:
            self.assertGreater(successor.token, token)
            child.send_signal(signal.SIGCONT)
            self.assertEqual(self.read_line(child), "False True 0.0")
            self.assertEqual(
                self.read_line(child),
                "lost the lease on 'pause': it could not be renewed in time")
            self.assertEqual(child.wait(PATIENCE), 0)
            record = self.node.lease("pause")
            self.assertEqual(record["token"], successor.token)

    def test_killed_holder_is_succeeded(self):
        child = self.python(self.node.socket, """
            print(client.acquire("kill").token)
            input()
        """)
        token = int(self.read_line(child))
        child.kill()
        with self.client.lease("kill", timeout=PATIENCE) as successor:
            self.assertGreater(successor.token, token)
