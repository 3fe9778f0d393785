"""Measures locks:  python3 -m tests.bench_lock [CHECKOUT]

With CHECKOUT, it also measures the client in that checkout's clients/python.
"""

import asyncio
import http.client
import json
import os
import pathlib
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

SECONDS = 2  # for each rate
LEASES, SETTLE, IDLE = 200, 2, 6


def in_threads(lock, callers):
    """Return how often the callers have locked, each with its own key."""
    def run(key):
        count = 0
        while time.monotonic() < end:
            lock(key)
            count += 1
        return count

    end = time.monotonic() + SECONDS
    with ThreadPoolExecutor(callers) as pool:
        return sum(pool.map(run, (f"k{i}" for i in range(callers))))


def bare(url, callers):
    def post(conn, path, **body):
        conn.request(
            "POST", path, json.dumps(body).encode(),
            {"Content-Type": "application/json"})
        response = conn.getresponse()
        assert response.status < 300, response.read()
        return json.load(response)

    def lock(key):
        ids = {"key": key, "session_id": session}
        token = post(conns[key], "/v1/leases/acquire", **ids)["token"]
        post(conns[key], "/v1/leases/release", token=token, **ids)

    conns = {
        f"k{i}": http.client.HTTPConnection(url.removeprefix("http://"))
        for i in range(callers)}
    session = post(conns["k0"], "/v1/sessions", ttl="60s")["session_id"]
    return in_threads(lock, callers)


def threads(url, callers):
    def lock(key):
        with client.lease(key):
            pass

    with miwnode.Client(url) as client:
        return in_threads(lock, callers)


def aio(url, callers):
    async def run(client, key):
        count = 0
        while time.monotonic() < end:
            async with client.lease(key):
                count += 1
        return count

    async def main():
        async with miwnode.aio.Client(url) as client:
            return sum(await asyncio.gather(
                *(run(client, f"k{i}") for i in range(callers))))

    end = time.monotonic() + SECONDS
    return asyncio.run(main())


def rate(function, url, callers):
    began, cpu = time.monotonic(), time.process_time()
    count = function(url, callers)
    seconds, cpu = time.monotonic() - began, time.process_time() - cpu
    return f"{count / seconds:6.0f} locks/s, {cpu / count * 1e3:.2f} ms of CPU"


def measure_idle():
    time.sleep(SETTLE)
    cpu = time.process_time()
    time.sleep(IDLE)
    load = (time.process_time() - cpu) / IDLE
    return f"{load:6.1%} of a core, {threading.active_count()} threads"


def idle_threads(url):
    with miwnode.Client(url) as client:
        leases = [client.acquire(f"k{i}") for i in range(LEASES)]
        result = measure_idle()
        for lease in leases:
            lease.release()
        return result


async def idle_aio(url):
    async with miwnode.aio.Client(url) as client:
        leases = await asyncio.gather(
            *(client.acquire(f"k{i}") for i in range(LEASES)))
        result = await asyncio.to_thread(measure_idle)
        await asyncio.gather(*(lease.release() for lease in leases))
        return result


def measure(url, kind, callers):
    if callers != "idle":
        return rate(globals()[kind], url, int(callers))
    return asyncio.run(idle_aio(url)) if kind == "aio" else idle_threads(url)


def main(checkouts):
    from .cluster import PACKAGE, TestCase

    def run(label, package, kind, callers):
        """Measure in a process of its own, which imports that package."""
        print(f"{callers:>4} {kind:8}{label:6}", end="", flush=True)
        subprocess.run(
            [sys.executable, "-B", __file__, node.url, kind, callers],
            env={**os.environ, "PYTHONPATH": str(package)}, check=True)

    packages = [("this", PACKAGE)] + [
        ("other", pathlib.Path(c, "clients/python")) for c in checkouts]
    try:
        [node] = TestCase.start_nodes(1)
        for callers in "1", "32", "idle":
            if callers != "idle":
                run("", PACKAGE, "bare", callers)
            for kind in "threads", "aio":
                for label, package in packages:
                    run(label, package, kind, callers)
    finally:
        TestCase.doClassCleanups()


if __name__ == "__main__":
    if not __package__:  # started by main
        import miwnode.aio
        print(measure(*sys.argv[1:]))
    elif len(sys.argv) > 2 or not all(
            os.path.isdir(f"{c}/clients/python") for c in sys.argv[1:]):
        sys.exit(__doc__)
    else:
        main(sys.argv[1:])
