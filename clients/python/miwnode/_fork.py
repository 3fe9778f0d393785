"""A session belongs to the process that opened it.

No other process holds its leases, sends its requests or reads their responses.
A fork ends native threads, but gevent's continue in the child, each from where
it was waiting. So there, Lease.valid is false, Session.check and the transport
raise ClosedError, and the sockets are disconnected. The threads then end as
they do after Client.close.
"""

from __future__ import annotations

import os
import socket
import threading
from contextlib import suppress
from logging import WARNING
from weakref import WeakSet

from ._errors import ClosedError
from ._failure import log

_sockets: WeakSet[socket.socket] = WeakSet()
_warned_pid = 0


class Origin:
    """The process that created an object."""

    def __init__(self) -> None:
        self._pid = os.getpid()

    @property
    def forked(self) -> bool:
        """Whether the current process has only inherited the object."""
        return os.getpid() != self._pid

    def check(self) -> None:
        if self.forked:
            raise ClosedError(
                "the call began before a fork, and continues only in process "
                f"{self._pid}: repeat it in this process")

    def warn_if_forked(self) -> None:
        """Tell a child, once, why it does not run the work it inherited."""
        global _warned_pid
        if self.forked and _warned_pid != os.getpid():
            _warned_pid = os.getpid()
            log(WARNING, "process %d does not run the work that it inherited: "
                "the leases stay with process %d. To work here, acquire or "
                "join after the fork (with gunicorn, in post_worker_init or "
                "without --preload)", _warned_pid, self._pid)


def before_thread_exit() -> None:
    """Keep a thread that has survived a fork from ending with a KeyError."""
    threading.current_thread()  # registers it again


def disconnect_in_children(sock: socket.socket) -> None:
    _sockets.add(sock)


def _disconnect() -> None:
    """Replace the inherited sockets, which leaves the parent's untouched.

    Closing them would free descriptors that a thread still waits on. This also
    runs between a fork and an exec, so it must not log or yield.
    """
    inherited = list(_sockets)
    _sockets.clear()  # a daemon may reuse the descriptors and fork again
    for sock in inherited:
        with suppress(OSError), socket.socket(socket.AF_UNIX) as unconnected:
            unconnected.setblocking(False)
            os.dup2(unconnected.fileno(), sock.fileno(), inheritable=False)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_disconnect)
