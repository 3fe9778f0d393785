"""Measures Lease.add_load:  python3 -m tests.bench_load"""

import timeit

from miwnode import Lease

CALLS = 1_000_000

if __name__ == "__main__":
    lease = Lease("g/a", 1, "a", 0, 0)
    best = min(timeit.repeat(
        "lease.add_load(1)", globals=globals(), number=CALLS))
    print(f"{best / CALLS * 1e9:.0f} ns per call")
