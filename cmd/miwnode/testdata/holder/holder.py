"""The program of main.go, with the blocking Python client of any release."""

import contextlib
import os
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import miwnode

stopping = threading.Event()


def work(lease: miwnode.Lease) -> None:
    os.write(1, f"holds {lease.key} {lease.token}\n".encode())
    while not lease.wait(0.05) and not stopping.is_set():
        pass
    os.write(1, f"stops {lease.key} {lease.token}\n".encode())


def hold(key: str) -> None:
    with contextlib.suppress(miwnode.LeaseLostError), client.lease(key) as lease:
        work(lease)


signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
group, *keys = sys.argv[1:]
client = miwnode.Client(ttl=4)
with ThreadPoolExecutor(len(keys)) as pool, client.join(group, work):
    results = pool.map(hold, keys)
    signal.sigwait([signal.SIGTERM])
    stopping.set()
    list(results)
