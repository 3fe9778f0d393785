"""Installing the package, its settings, tokens and TLS."""

import os
import queue
import shutil
import ssl
import subprocess
import sys
import urllib.request
from unittest import mock

import miwnode
from miwnode import _http

from .cluster import (
    HOST, PACKAGE, PATIENCE, TestCase, cli, eventually, free_port,
)

TOKEN = "0123456789abcdef-first"


class InstallTest(TestCase):
    def test_installs_offline(self):
        scratch = self.temp_dir()
        shutil.copytree(PACKAGE, scratch / "source")  # a build writes to it
        subprocess.run([
            sys.executable, "-m", "pip", "install", "--quiet", "--no-index",
            "--no-build-isolation", "--root-user-action=ignore",
            "--target", scratch / "site", scratch / "source",
        ], check=True)
        # -S leaves only the standard library.
        found = subprocess.check_output(
            [sys.executable, "-S", "-c",
             "import miwnode.aio; print(miwnode.__file__)"],
            cwd=scratch, env={"PYTHONPATH": str(scratch / "site")}, text=True)
        self.assertEqual(found, f"{scratch}/site/miwnode/__init__.py\n")
        self.assertTrue((scratch / "site/miwnode/py.typed").exists())
        self.assertFalse((scratch / "site/tests").exists())
        [metadata] = scratch.glob("site/*.dist-info/METADATA")
        self.assertIn(":: Apache Software License", metadata.read_text())


class MarginTest(TestCase):
    def test_ttl_that_is_too_short(self):
        [node] = self.start_nodes(1, "--session-ttl", "30s")
        run, methods = _http.Exchange.run, []

        def record(exchange, method, *args):
            body = run(exchange, method, *args)
            methods.append(method)
            return body

        for ttl in (2, 3, 4):
            methods.clear()
            with mock.patch.object(_http.Exchange, "run", record):
                client = miwnode.Client(node.socket, ttl=ttl)
                with client, self.assertRaisesRegex(
                        miwnode.ConfigError,
                        f"TTL of {ttl}s .* margin of 3s: raise the TTL to 6s"):
                    client.acquire("key", timeout=0)
                eventually("it is closed", lambda: "DELETE" in methods)
        with miwnode.Client(node.socket, ttl=5) as client:
            client.acquire("key", timeout=PATIENCE).release()


class AccessTest(TestCase):
    @classmethod
    def setUpClass(cls):
        cls.dir = cls.temp_dir()
        cls.token_file, cls.ca = cls.dir / "token", cls.dir / "pki/ca.crt"
        cls.token_file.write_text(TOKEN)
        cli("cert", "ca", "--out", cls.dir / "pki")
        cli("cert", "node", "--ca", cls.dir / "pki", "--id", "n",
            "--host", HOST, "--out", cls.dir / "n")
        # The path of the socket is too long for a socket address.
        parent = cls.dir / ("long" * 30)
        parent.mkdir()
        (cls.dir / "secret").write_text(cli("keygen"))
        [cls.node] = cls.start_nodes(
            1, "--api-client-token-file", cls.token_file,
            "--secret-file", cls.dir / "secret",
            "--tls-cert", cls.dir / "n/node.crt",
            "--tls-key", cls.dir / "n/node.key", parent=parent)
        cls.url = cls.node.url.replace("http:", "https:")

    def acquire(self, *args, env=(), **options):
        with mock.patch.dict(os.environ, env):
            client = miwnode.Client(*args, **options)
        with client, client.lease("key", timeout=0) as lease:
            self.assertTrue(lease.valid)

    def test_variables(self):
        for env in (
            {"MIW_DATA_DIR": str(self.node.dir), "MIW_TIMEOUT": "1m30s"},
            {"MIW_ADDR": "unix://~/miw.sock", "HOME": str(self.node.dir)},
            {"MIW_ADDR": f"{self.dir}/none.sock, {self.url}/",
             "MIW_API_TOKEN_FILE": str(self.token_file),
             "MIW_TLS_CA": str(self.ca)},
        ):
            with self.subTest(env):
                self.acquire(env=env)

    def test_client_token_joins_a_group(self):
        put = urllib.request.Request(
            self.url + "/v1/groups/g", b'{"workloads": [{"key": "a"}]}',
            {"Authorization": f"Bearer {TOKEN}"}, method="PUT")
        tls = ssl.create_default_context(cafile=self.ca)
        urllib.request.build_opener(
            urllib.request.ProxyHandler({}),
            urllib.request.HTTPSHandler(context=tls),
        ).open(put, timeout=PATIENCE).close()
        started = queue.Queue()

        def work(lease):
            started.put(lease.workload)
            lease.wait()

        with miwnode.Client(
                self.url, token=TOKEN, tls_ca=self.ca, ttl=2) as client:
            with client.join("g", work):
                self.assertEqual(started.get(timeout=PATIENCE), "a")
            with self.assertRaisesRegex(miwnode.AuthError, "role client"):
                client.acquire("workers/w", timeout=0)

    def test_gevent_patches_after_the_fork(self):
        """That is the order in gunicorn --preload -k gevent."""
        ca = shutil.copy(self.ca, self.dir / "preload-ca")
        process = self.python(self.url, f"""
            client = miwnode.Client(token={TOKEN!r}, tls_ca={str(ca)!r})
            client.put_group("preload", [])
            os.remove({str(ca)!r})  # a worker may run as another user
            if os.fork():
                sys.exit(os.wait()[1])
            import gevent.monkey, warnings
            warnings.simplefilter("ignore")  # ssl has been imported
            gevent.monkey.patch_all()
            with client.lease("preload", timeout=0) as lease:
                print(lease.valid)
        """)
        self.assertEqual(self.read_line(process), "True")
        self.assertEqual(process.wait(PATIENCE), 0)

    def test_files_from_other_systems(self):
        token, ca = self.dir / "other-token", self.dir / "other-ca"
        for encoding in ("utf-8-sig", "utf-16", "utf-16-be", "utf-32"):
            for path, text in (
                (token, f"# für Python\n\n {TOKEN} \n"),
                (ca, f"für Python\n{self.ca.read_text()}"),
            ):
                path.write_bytes(text.replace("\n", "\r\n").encode(encoding))
            with self.subTest(encoding):
                self.acquire(self.url, token_file=token, tls_ca=ca)

    def test_wrong_credentials(self):
        for token in (None, "wrong" * 4):
            with self.assertRaises(miwnode.AuthError):
                self.acquire(self.url, token=token, tls_ca=self.ca)
        with self.assertRaisesRegex(miwnode.ConfigError, "cannot verify"):
            self.acquire(self.url, token=TOKEN)
        with self.assertRaisesRegex(miwnode.ConfigError, "HTTPS server"):
            self.acquire(self.node.url, token=TOKEN)

    def test_node_that_refuses_the_settings_is_skipped(self):
        self.acquire([self.url, self.node.socket], tls_ca=self.ca)

    def test_rotated_token_is_read(self):
        own = self.dir / "own"
        own.write_text("0123456789abcdef-removed")
        client = miwnode.Client(self.url, token_file=own, tls_ca=self.ca)
        self.addCleanup(client.close)
        own.write_text(TOKEN)
        client.acquire("rotated").release()

    def test_rotated_token_is_read_by_a_concurrent_call(self):
        own = self.dir / "concurrent"
        own.write_text("0123456789abcdef-removed")
        client = miwnode.Client(self.url, token_file=own, tls_ca=self.ca)
        self.addCleanup(client.close)
        own.write_text(TOKEN)
        run = _http.Exchange.run

        def overtaken(*args):
            client._config.reload_token()  # as the other call does
            return run(*args)

        with mock.patch.object(_http.Exchange, "run", overtaken):
            client.acquire("concurrent").release()

    def test_unreachable(self):
        with self.assertRaisesRegex(miwnode.UnavailableError, "cannot reach"):
            self.acquire(f"http://{HOST}:{free_port()}", timeout=1)

    def test_invalid_settings(self):
        short = self.dir / "short"
        short.write_text("# comment\nhunter2\n")
        for options, message in (
            ({"addrs": []}, "at least one"),
            ({"addrs": "a,,b"}, "address is empty"),
            ({"addrs": "node:1"}, "did you mean http://node:1 "),
            ({"addrs": "ftp://node"}, "must be a Unix socket"),
            ({"addrs": "http://user@node"}, "no query, user"),
            ({"addrs": "http://node:x"}, "Port"),
            ({"token": "a\nb" * 8}, "printable"),
            ({"token_file": short}, "short line 2: a token must"),
            ({"token_file": self.dir / "none"}, "No such file"),
            ({"addrs": self.url, "tls_ca": short}, "no PEM certificate"),
            ({"ttl": "10s"}, "number of seconds"),
            ({"timeout": 0}, "must be positive"),
            ({"env": {"MIW_TIMEOUT": "5"}}, "MIW_TIMEOUT is '5'"),
            ({"env": {"MIW_WATCH": "no"}}, "MIW_WATCH is 'no': it must be"),
            ({"watch": "false"}, "must be True or False"),
        ):
            with self.subTest(options):
                with mock.patch.dict(os.environ, options.pop("env", {})):
                    with self.assertRaises(miwnode.ConfigError) as caught:
                        miwnode.Client(**options)
                self.assertIn(message, str(caught.exception))
                self.assertNotIn("hunter2", str(caught.exception))
