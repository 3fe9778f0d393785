"""Real nodes, a proxy that loses messages, and Python child processes."""

import contextlib
import json
import os
import pathlib
import random
import signal
import socket
import subprocess
import sys
import tempfile
import textwrap
import threading
import time
import unittest
import urllib.request
from concurrent.futures import Future

PACKAGE = pathlib.Path(__file__).resolve().parent.parent
BINARY = PACKAGE.parent.parent / "bin" / "miwnode"
PATIENCE = 60
FULL = os.environ.get("MIW_TEST_TIER") != "change"  # see CONTRIBUTING.md

# Outgoing connections take their ports on 127.0.0.1, so they cannot take one
# that a node is about to bind on another address.
HOST = "127.0.0.1"
if sys.platform == "linux":
    HOST = "127.%d.%d.%d" % tuple(random.sample(range(2, 250), 3))

for name in [name for name in os.environ if name.startswith("MIW_")]:
    del os.environ[name]

_ports = set()


def free_port():
    while True:
        with socket.create_server((HOST, 0)) as s:
            port = s.getsockname()[1]
        if port not in _ports:
            _ports.add(port)
            return port


def eventually(what, condition, patience=PATIENCE):
    deadline = time.monotonic() + patience
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out waiting until {what}")
        time.sleep(0.05)
    return result


def background(function, *args, **kwargs):
    future = Future()

    def run():
        try:
            future.set_result(function(*args, **kwargs))
        except BaseException as e:
            future.set_exception(e)

    threading.Thread(target=run, daemon=True).start()
    return future


def cli(*args):
    return subprocess.run(
        [BINARY, *map(str, args)], check=True, stdout=subprocess.PIPE,
        text=True, timeout=PATIENCE).stdout


def end(process):
    process.kill()
    process.wait()


class Node:
    def __init__(self, directory, *args):
        self.dir = directory
        self.socket = str(directory / "miw.sock")
        self.bind = f"{HOST}:{free_port()}"
        self.port = free_port()
        self.url = f"http://{HOST}:{self.port}"
        self.args = list(args)

    def start(self):
        with open(f"{self.dir}.log", "a") as log:
            self.process = subprocess.Popen([
                BINARY, "start", "--data-dir", self.dir, "--bind", self.bind,
                "--api", f"{HOST}:{self.port}", "--workers=false", *self.args,
            ], stdout=log, stderr=log)

    def kill(self):
        end(self.process)

    def pause(self):
        self.process.send_signal(signal.SIGSTOP)

    def restore(self):
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGCONT)
        else:
            self.start()

    def wait_ready(self):
        def ready():
            if self.process.poll() is not None:
                log = pathlib.Path(f"{self.dir}.log").read_text()
                raise AssertionError(f"the node has exited:\n{log}")
            return subprocess.run(
                [BINARY, "health", "--addr", self.socket],
                capture_output=True).returncode == 0

        eventually("the node is ready", ready)

    def call(self, method, path, **body):
        request = urllib.request.Request(
            self.url + path, json.dumps(body).encode() if body else None,
            {"Content-Type": "application/json"}, method=method)
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(request, timeout=PATIENCE) as response:
            return json.load(response)

    def lease(self, key):
        """Return the record of a key, or {} if the key is free."""
        leases = self.call("GET", f"/v1/leases?key={key}")["leases"]
        return leases[0] if leases else {}

    def wait_queued(self, key, waiters=1):
        eventually(
            f"{key} has {waiters} waiters",
            lambda: self.lease(key).get("waiters") == waiters)


class Proxy:
    """Forwards to a node, but drops the responses to requests with a text."""

    def __init__(self, node, text):
        self.text = text
        self.dropped = threading.Event()
        self._node = node
        self._listener = socket.create_server((HOST, 0))
        self._sockets = [self._listener]
        self.url = f"http://{HOST}:{self._listener.getsockname()[1]}"
        background(self._accept)

    def close(self):
        for s in self._sockets:
            with contextlib.suppress(OSError):
                s.shutdown(socket.SHUT_RDWR)
            s.close()

    def _accept(self):
        while True:
            client, _ = self._listener.accept()
            server = socket.create_connection((HOST, self._node.port))
            self._sockets += [client, server]
            drop = threading.Event()
            background(self._requests, client, server, drop)
            background(self._responses, client, server, drop)

    def _requests(self, client, server, drop):
        # The node is not told when the client hangs up.
        while data := client.recv(65536):
            if self.text and self.text in data:
                drop.set()
            server.sendall(data)

    def _responses(self, client, server, drop):
        while data := server.recv(65536):
            if drop.is_set():
                self.dropped.set()
            else:
                client.sendall(data)


class TestCase(unittest.TestCase):
    @classmethod
    def temp_dir(cls):
        directory = tempfile.TemporaryDirectory(prefix="miw-")
        cls.addClassCleanup(directory.cleanup)
        return pathlib.Path(directory.name)

    @classmethod
    def start_nodes(cls, count, *args, parent=None):
        if not BINARY.exists():
            raise AssertionError(f"{BINARY} is missing: run make modules")
        parent = parent or cls.temp_dir()
        nodes = [Node(parent / f"n{i}", *args) for i in range(count)]
        for node in nodes:
            for peer in nodes:
                if peer is not node:
                    node.args += ["--join", peer.bind]
            node.args += ["--bootstrap-expect", str(count)]
            node.start()
            cls.addClassCleanup(node.kill)
        for node in nodes:
            node.wait_ready()
        return nodes

    def python(self, addr, source, prelude=""):
        """Start a program in which client is a Client."""
        source = prelude + (
            "import miwnode, os, signal, sys, time\n"
            "signal.signal(signal.SIGINT, signal.default_int_handler)\n"
            "client = miwnode.Client(ttl=5)\n" + textwrap.dedent(source))
        process = subprocess.Popen(
            [sys.executable, "-u", "-c", source], text=True,
            env={**os.environ, "MIW_ADDR": addr, "PYTHONPATH": str(PACKAGE)},
            stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.addCleanup(process.stdin.close)
        self.addCleanup(process.stdout.close)
        self.addCleanup(end, process)
        return process

    def read_line(self, process):
        return background(process.stdout.readline).result(PATIENCE).strip()
