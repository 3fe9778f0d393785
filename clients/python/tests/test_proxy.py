"""A real node behind a proxy that misbehaves."""

import socket
from unittest import mock

import miwnode
from miwnode._time import now

from .cluster import HOST, PATIENCE, Proxy, background, eventually
from .relay import HANG, RelayCase, response


class ProxyTest(RelayCase):
    @mock.patch.multiple(
        "miwnode._transport", _MAX_WAIT=2.5, _NEXT_WAIT_AFTER=1)
    def test_long_wait_is_split_and_keeps_its_place(self):
        def waits():
            return [b["wait"] for _, b in self.relay.requests if "wait" in b]

        call = self.node.call
        with self.client(self.node.socket).lease(self.key):
            first = background(self.client().acquire, self.key)
            self.node.wait_queued(self.key)
            self.relay.fault = lambda path: (  # an ingress without its route
                "acquire" in path and len(waits()) == 2 and response(404))
            session = call("POST", "/v1/sessions", ttl="60s")["session_id"]
            second = background(
                call, "POST", "/v1/leases/acquire", key=self.key, wait="60s",
                session_id=session)
            self.node.wait_queued(self.key, 2)
            eventually("the first has timed out", lambda: len(waits()) > 4)
        lease = first.result(PATIENCE)
        lease.release()
        self.assertLess(lease.token, second.result(PATIENCE)["token"])
        self.assertEqual(set(waits()), {"2500ms"})

    def test_timeouts_are_bounded(self):
        self.client(timeout=1e12).acquire(self.key).release()
        self.assertIn(
            "/v1/sessions?timeout=24000ms", dict(self.relay.requests))
        self.assertIn(
            "/v1/leases/acquire?timeout=21000ms", dict(self.relay.requests))

    def test_transient_responses_are_retried(self):
        faults = [
            response(200), response(200, '{"revision": 1'),
            response(409, '{"err'), response(408, "{}"),
            response(500, "<p>", "Content-Type: text/html"),
            response(504, '{"error": {"code": 504, "message": ""}}')]
        self.relay.fault = lambda p: "acq" in p and faults and faults.pop()
        self.client().acquire(self.key).release()
        self.assertEqual(faults, [])

    def test_foreign_responses_are_no_success(self):
        for reply, message in (
            (response(302, "", "Location: /login"), "redirects to '/login'"),
            (response(200, "<p>", "Content-Type: text/html"), "like a node"),
            (response(200, "{}"), "like a node"),
            (response(204, "", "Server: x"), "like a node"),
            (response(404, "[]"), "like a node"),
            (response(413), "body limit"),
        ):
            self.relay.fault = lambda _: reply
            with self.assertRaisesRegex(miwnode.ConfigError, message):
                self.client().put_group("g", ["a"])

    def test_pool_with_a_hung_node(self):
        hangs = {"/v1/sessions": [HANG], "/v1/leases/acquire": [HANG]}
        self.relay.fault = lambda path: (
            hangs.get(path.split("?")[0]) or [None]).pop()
        self.client().acquire(self.key, timeout=14).release()
        waits = [b["wait"] for _, b in self.relay.requests if "wait" in b]
        self.assertGreater(len(waits), 1)
        self.assertNotIn("0ms", waits)  # it did not wait for the timeout

    def test_hung_tls_handshake_is_aborted(self):
        with socket.create_server((HOST, 0)) as hung:
            url = f"https://{HOST}:{hung.getsockname()[1]}"
            self.client([url, self.node.url], timeout=60).put_group("g", [])
            with hung.accept()[0] as peer:
                peer.settimeout(15)  # the attempt's own timeout is longer
                while peer.recv(65536):
                    pass

    def test_failover_and_release_need_no_thread(self):
        proxy = Proxy(self.node, None)
        self.addCleanup(proxy.close)
        client = self.client([proxy.url, self.node.url], ttl=5)
        lease = client.acquire(self.key)
        transport = client._local()[0]
        transport.threads.try_start = lambda job: False
        proxy.text = b"/keepalive"

        def dropped():
            # After a slow response, the client may prefer the other address.
            transport.preferred = transport.nodes[0]
            return proxy.dropped.wait(1)

        eventually("a keep-alive is dropped", dropped)
        end = now() + lease.remaining + 0.5
        eventually("it is renewed", lambda: (
            lease.should_stop or now() + lease.remaining > end))
        self.assertFalse(lease.should_stop)
        lease.release()
        self.assertEqual(self.node.lease(self.key), {})
