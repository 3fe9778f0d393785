"""One HTTP exchange with one node."""

from __future__ import annotations

import json
import os
import socket
import ssl
import sys
import threading
from contextlib import suppress
from http.client import HTTPConnection, HTTPException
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

JSON = dict[str, Any]

_MAX_IDLE_CONNECTIONS = 8
_MAX_SOCKET_PATH = 107
_TRANSIENT = ("no_quorum", "not_ready", "closing", "uncertain", "overloaded")


class Node:
    """The address of a node, and the idle connections to it."""

    def __init__(self, addr: Address, tls: ssl.SSLContext | None) -> None:
        self.addr = addr
        self.reached = False  # it has responded at least once
        self._tls = tls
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
        while conn := self.take_idle():
            conn.close()

    def connect(self, timeout: float) -> HTTPConnection:
        addr = self.addr
        conn = HTTPConnection(addr.host, addr.port, timeout)
        try:
            if addr.scheme == "unix":
                conn.sock = socket.socket(socket.AF_UNIX)
                conn.sock.settimeout(timeout)
                _connect_unix(conn.sock, addr.path)
            else:
                conn.connect()
            if addr.scheme == "https":
                assert self._tls
                conn.sock = self._tls.wrap_socket(
                    conn.sock, server_hostname=addr.host)
        except BaseException:
            conn.close()
            raise
        return conn


class Exchange:
    """A request that another thread can abort."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self._lock = threading.Lock()  # guards the fields below
        self._sock: socket.socket | None = None
        self._aborted = False

    def abort(self) -> None:
        with self._lock:
            self._aborted = True
            if self._sock:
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
            idle = node.take_idle()
            try:
                conn = idle or node.connect(timeout)
                status, raw = self._round_trip(
                    conn, method, target, body, headers, timeout)
            except (OSError, HTTPException, UnicodeError) as e:
                if idle and not (
                        self._aborted or isinstance(e, socket.timeout)):
                    continue  # the node had closed the idle connection
                raise _connection_error(node, e) from e
            node.reached = True
            return _decode(node.addr, status, raw)

    def _round_trip(
        self, conn: HTTPConnection, method: str, target: str, body: bytes,
        headers: dict[str, str], timeout: float,
    ) -> tuple[int, bytes]:
        complete = False
        try:
            with self._lock:
                if self._aborted:
                    raise ConnectionAbortedError
                self._sock = conn.sock
            conn.sock.settimeout(timeout)
            conn.request(method, target, body, headers)
            with conn.getresponse() as response:
                raw = response.read()
            complete = True
            return response.status, raw
        finally:
            with self._lock:
                self._sock = None
                reusable = complete and conn.sock and not self._aborted
            if reusable:
                self.node.put_idle(conn)
            else:
                conn.close()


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


def _decode(addr: Address, status: int, raw: bytes) -> JSON:
    try:
        body: JSON = {} if status == 204 else json.loads(raw)
        if status == 204 or status < 300 and "revision" in body.keys():
            return body
        code, message = body["error"]["code"], body["error"]["message"]
    except (ValueError, LookupError, TypeError, AttributeError):
        # A proxy responds with these while it has no node to call.
        kind = UnavailableError if status in (429, 502, 503, 504) else (
            ConfigError)
        raise kind(
            f"{addr.text} did not respond like a node: {status} {raw[:200]!r}"
        ) from None
    if code in _TRANSIENT:
        raise UnavailableError(f"{addr.text}: {message} ({code})")
    if code in ("lease_held", "wait_timeout"):
        raise LeaseHeldError(message)
    if code == "session_expired":
        raise SessionLostError(f"the session was lost: {message}")
    if code in ("unauthenticated", "permission_denied"):
        raise AuthError(code, message)
    raise APIError(code, message)
