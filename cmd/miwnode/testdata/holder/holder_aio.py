"""The program of main.go, with miwnode.aio."""

import asyncio
import contextlib
import signal
import sys

import miwnode
from miwnode import aio


async def main(group: str, *keys: str) -> None:
    stopping = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)

    async def work(lease: aio.Lease) -> None:
        print("holds", lease.key, lease.token, flush=True)
        try:
            while not lease.should_stop and not stopping.is_set():
                await asyncio.sleep(0.05)
        finally:
            print("stops", lease.key, lease.token, flush=True)

    async def hold(key: str) -> None:
        with contextlib.suppress(miwnode.LeaseLostError):
            async with client.lease(key) as lease:
                await work(lease)

    async with aio.Client(ttl=4) as client, client.join(group, work):
        await asyncio.gather(*map(hold, keys))


asyncio.run(main(*sys.argv[1:]))
