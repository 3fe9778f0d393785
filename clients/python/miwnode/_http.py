"""One HTTP exchange with one node."""

from __future__ import annotations

import json
import os
import socket
import ssl
import sys
import threading
from contextlib import suppress
from http.client import HTTPConnection, HTTPException, HTTPResponse
from typing import Any

from ._config import Address
from ._errors import (
    APIError,
    AuthError,
    ConfigError,
    Error,
    LeaseHeldError,
    SessionLostError,
    UnavailableError,
)
from ._fork import Origin, disconnect_in_children
from ._time import format_duration

JSON = dict[str, Any]

_MAX_IDLE_CONNECTIONS = 8
_MAX_RETRY_AFTER = 10.0  # a proxy's error page may name hours
_MAX_SOCKET_PATH = 107
_TRANSIENT = ("no_quorum", "not_ready", "closing", "uncertain", "overloaded")


class Node:
    """The address of a node, and the idle connections to it."""

    def __init__(self, addr: Address, tls: ssl.SSLContext | None) -> None:
        self.addr = addr
        self.reached = False  # it has responded at least once
        self.tls = tls
        self.first_ip = 0  # the index of the IP address to try first
        self._idle: list[HTTPConnection] = []  # append and pop are atomic
        self._closed = False

    def take_idle(self) -> HTTPConnection | None:
        try:
            return self._idle.pop()
        except IndexError:
            return None

    def put_idle(self, conn: HTTPConnection) -> None:
        self._idle.append(conn)
        if self._closed:
            self.close()
        elif len(self._idle) > _MAX_IDLE_CONNECTIONS:
            if extra := self.take_idle():
                extra.close()

    def close(self) -> None:
        self._closed = True
        self.close_idle()

    def close_idle(self) -> None:
        while conn := self.take_idle():
            conn.close()


class Exchange:
    """A request that another thread can abort, even while it connects."""

    def __init__(self, node: Node, *, new_connection: bool = False) -> None:
        self.node = node
        self._new_connection = new_connection
        self._origin = Origin()
        self._lock = threading.Lock()  # guards the fields below
        self._sock: socket.socket | None = None
        self._aborted = False

    def abort(self) -> None:
        with self._lock:
            self._aborted = True
            if self._sock and not self._origin.forked:
                # Unlike close, shutdown wakes the reader, and reaches the node
                # although a forked child has the socket too. SSLSocket's own
                # method would let a concurrent write continue without TLS.
                with suppress(OSError):
                    socket.socket.shutdown(self._sock, socket.SHUT_RDWR)

    def run(
        self, method: str, target: str, body: bytes, headers: dict[str, str],
        timeout: float,
    ) -> JSON:
        """Return the body of the response, or raise its error."""
        node = self.node
        if node.addr.scheme != "unix":
            target = node.addr.path + target
        while True:
            idle = None if self._new_connection else node.take_idle()
            conn = idle or HTTPConnection(node.addr.host, node.addr.port)
            try:
                response, raw = self._round_trip(
                    conn, method, target, body, headers, timeout)
            except (OSError, HTTPException, UnicodeError) as e:
                if idle and not (
                        self._aborted or isinstance(e, socket.timeout)):
                    continue  # the node had closed the idle connection
                raise _connection_error(node, e) from e
            node.reached = True
            if method == "DELETE" and response.status == 204:
                return {}
            try:
                return _decode(node.addr, response, raw)
            except Error as e:
                e._retry_after = _retry_after(response)
                raise

    def post(
        self, path: str, body: str, token: str | None, node_timeout: float,
        timeout: float,
    ) -> JSON:
        """Run a POST for which the node has node_timeout."""
        mark = "&" if "?" in path else "?"
        return self.run(
            "POST", f"{path}{mark}timeout={format_duration(node_timeout)}",
            body.encode(),
            {"Content-Type": "application/json", **authorization(token)},
            timeout)

    def _round_trip(
        self, conn: HTTPConnection, method: str, target: str, body: bytes,
        headers: dict[str, str], timeout: float,
    ) -> tuple[HTTPResponse, bytes]:
        healthy = False
        try:
            if conn.sock:
                self._use(conn, conn.sock, timeout)
            else:
                self._connect(conn, timeout)
            if self._origin.forked:  # since the attempt was started
                raise ConnectionAbortedError
            conn.request(method, target, body, headers)
            with conn.getresponse() as response:
                raw = response.read()
            # Behind a load balancer, a new connection may reach a better node.
            healthy = response.status < 500
            return response, raw
        finally:
            with self._lock:
                self._sock = None
                reusable = healthy and conn.sock and not self._aborted
            if reusable:
                self.node.put_idle(conn)
            else:
                conn.close()

    def _use(
        self, conn: HTTPConnection, sock: socket.socket, timeout: float,
    ) -> None:
        """Make sock the socket of conn, and the one that abort shuts down."""
        with self._lock:
            if conn.sock is not sock:
                conn.close()
                disconnect_in_children(sock)
            conn.sock = self._sock = sock
            if self._aborted:
                raise ConnectionAbortedError
        sock.settimeout(timeout)

    def _connect(self, conn: HTTPConnection, timeout: float) -> None:
        addr = self.node.addr
        if addr.scheme == "unix":
            self._use(conn, socket.socket(socket.AF_UNIX), timeout)
            _connect_unix(conn.sock, addr.path)
            return
        self._connect_tcp(conn, timeout)
        if addr.scheme == "https":
            assert self.node.tls
            tls = self.node.tls.wrap_socket(
                conn.sock, server_hostname=addr.host,
                do_handshake_on_connect=False)
            self._use(conn, tls, timeout)
            tls.do_handshake()

    def _connect_tcp(self, conn: HTTPConnection, timeout: float) -> None:
        found = socket.getaddrinfo(
            conn.host, conn.port, type=socket.SOCK_STREAM)
        # A name may have the addresses of several nodes, and one may hang.
        if self._new_connection:
            self.node.first_ip += 1
        error = OSError(f"{conn.host} has no address")
        for i in range(self.node.first_ip, self.node.first_ip + len(found)):
            family, _, _, _, address = found[i % len(found)]
            try:
                self._use(conn, socket.socket(family), timeout)
                conn.sock.connect(address)
                conn.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                return
            except OSError as e:
                error = e
        raise error


def authorization(token: str | None) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"} if token else {}


def _retry_after(response: HTTPResponse) -> float:
    """Return a pause that jitter cannot take below the header Retry-After."""
    text = response.getheader("Retry-After", "").strip()
    return 1.5 * min(float(text), _MAX_RETRY_AFTER) if text.isdecimal() else 0


def _connect_unix(sock: socket.socket, path: str) -> None:
    if sys.platform == "linux" and len(os.fsencode(path)) > _MAX_SOCKET_PATH:
        fd = os.open(path, os.O_PATH)
        try:
            sock.connect(f"/proc/self/fd/{fd}")
        finally:
            os.close(fd)
    else:
        sock.connect(path)


def _connection_error(node: Node, e: Exception) -> Error:
    where = node.addr.text
    if isinstance(e, ssl.SSLCertVerificationError):
        return ConfigError(
            f"cannot verify {where}: {e.verify_message}; check the host name "
            "and tls_ca (MIW_TLS_CA)")
    if isinstance(e, ssl.SSLError) and e.reason == "WRONG_VERSION_NUMBER":
        return ConfigError(f"{where} does not use TLS: try http://")
    # A node that restarts denies access until it has created its socket.
    if isinstance(e, (PermissionError, UnicodeError)) and not node.reached:
        return ConfigError(f"cannot connect to {where}: {e}")
    return UnavailableError(f"cannot reach a node at {where}: {e}")


def _foreign_error(addr: Address, response: HTTPResponse, raw: bytes) -> Error:
    """Return the error for a response that is not a node's, or not whole."""
    status = response.status
    if 300 <= status < 400 and (to := response.getheader("Location")):
        return ConfigError(
            f"{addr.text} redirects to {to[:200]!r}, and redirects are not "
            "followed: use the API's own address")
    if status == 413:
        return ConfigError(
            f"the request is too large for {addr.text}: raise the proxy's "
            "body limit")
    if response.headers.get_content_type() == "application/json":
        try:
            json.loads(raw)
        except (ValueError, RecursionError):
            return UnavailableError(f"the response of {addr.text} was cut off")
    # A response without a type may have been cut off in its header.
    cut = status == 200 and not raw and not response.getheader("Content-Type")
    transient = cut or status in (408, 429) or status >= 500
    return (UnavailableError if transient else ConfigError)(
        f"{addr.text} did not respond like a node: {status} {raw[:200]!r}")


def _decode(addr: Address, response: HTTPResponse, raw: bytes) -> JSON:
    try:
        body: JSON = json.loads(raw)
        if response.status < 300 and isinstance(body["revision"], int):
            return body
        error = node_error(addr, response.status, body)
    except (ValueError, LookupError, TypeError, RecursionError):
        error = _foreign_error(addr, response, raw)
    raise error


def node_error(addr: Address, status: int, body: JSON) -> Error:
    """Return the error in body, or raise LookupError or TypeError."""
    code, message = body["error"]["code"], body["error"]["message"]
    if not code or not isinstance(code, str):
        raise TypeError("the error has no code")
    if code in _TRANSIENT or status in (502, 503):
        return UnavailableError(f"{addr.text}: {message} ({code})")
    if code in ("lease_held", "wait_timeout"):
        return LeaseHeldError(message)
    if code == "session_expired":
        return SessionLostError(f"the session was lost: {message}")
    if code in ("unauthenticated", "permission_denied"):
        return AuthError(code, message)
    return APIError(code, message)
