"""Measures one member:  python3 -m tests.bench_member threads|aio WORKLOADS"""

import asyncio
import resource
import sys
import threading
import time

import miwnode.aio

from .cluster import TestCase, background

HOLD = 25  # seconds; each workload wakes once a second
leases = set()


def work(lease):
    leases.add(lease)
    while not lease.wait(1):
        pass


async def async_work(lease):
    leases.add(lease)
    while True:
        await asyncio.sleep(1)


def measure(count):
    began = time.monotonic()
    while len(leases) < count:
        time.sleep(0.05)
    print(f"start {time.monotonic() - began:.1f} s", flush=True)
    began, cpu = time.monotonic(), time.process_time()
    time.sleep(HOLD)
    load = (time.process_time() - cpu) / (time.monotonic() - began)
    lost = sum(lease.should_stop for lease in leases.copy())
    memory = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> 10
    print(f"{load:.0%} of a core, {memory} MiB, {threading.active_count()} "
          f"threads, {lost} leases lost", flush=True)
    return time.monotonic()


async def measure_async(addr, count):
    async with miwnode.aio.Client(addr).join("g", async_work):
        return await asyncio.wrap_future(background(measure, count))


def main(kind, count):
    [node] = TestCase.start_nodes(1)
    client = miwnode.Client(node.socket)
    client.put_group("g", map(str, range(count)))
    if kind == "aio":
        leaving = asyncio.run(measure_async(node.socket, count))
    else:
        with client.join("g", work):
            leaving = measure(count)
    print(f"leave {time.monotonic() - leaving:.1f} s")


if __name__ == "__main__":
    if len(sys.argv) != 3 or sys.argv[1] not in ("threads", "aio"):
        sys.exit(__doc__)
    try:
        main(sys.argv[1], int(sys.argv[2]))
    finally:
        TestCase.doClassCleanups()
