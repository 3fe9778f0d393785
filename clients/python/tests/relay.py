"""An HTTP proxy that records requests and injects faults."""

import contextlib
import http.client
import http.server
import json

import miwnode

from .cluster import HOST, TestCase, background

HANG = object()


def response(status, body="", header="Content-Type: application/json"):
    return f"HTTP/1.0 {status} X\r\n{header}\r\n\r\n{body}".encode()


def lose(_, forward):
    """Lose the response. The node is not told when the client hangs up."""
    forward()
    return HANG


class Relay(http.server.BaseHTTPRequestHandler):
    """Forwards a request, unless the server's fault gives a response.

    The fault can also give a function, which gets the request's body and a
    function that forwards it, and returns the response.
    """

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.requests.append((self.path, json.loads(body or "{}")))
        with contextlib.suppress(OSError):
            reply = self.server.fault(self.path) or self.forward(body)
            if callable(reply):
                reply = reply(body.decode(), lambda: self.forward(body))
            if reply is HANG:
                self.server.hanging.append(self.path)
                self.rfile.read()
                self.server.hanging.remove(self.path)
            else:
                self.wfile.write(reply)

    do_GET = do_PUT = do_DELETE = do_POST

    def forward(self, body):
        node = http.client.HTTPConnection(HOST, self.server.node.port)
        with contextlib.closing(node):
            node.request(self.command, self.path, body, dict(self.headers))
            got = node.getresponse()
            return response(got.status, got.read().decode())


class RelayServer(http.server.ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, node):
        super().__init__((HOST, 0), Relay)
        self.url = f"http://{HOST}:{self.server_port}"
        self.node, self.fault = node, lambda path: None
        self.requests, self.hanging = [], []

    def count(self, text):
        return sum(text in path for path, _ in self.requests)


class RelayCase(TestCase):
    @classmethod
    def setUpClass(cls):
        [cls.node] = cls.start_nodes(1)

    def setUp(self):
        self.key = self._testMethodName
        self.relay = self.new_relay()

    def new_relay(self):
        relay = RelayServer(self.node)
        background(relay.serve_forever, 0.02)
        self.addCleanup(relay.server_close)
        self.addCleanup(relay.shutdown)
        return relay

    def client(self, addrs=None, **options):
        client = miwnode.Client(addrs or self.relay.url, **options)
        self.addCleanup(client.close)
        return client
