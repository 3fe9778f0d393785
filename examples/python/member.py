"""A member of a group:  MIW_ADDR=n1/miw.sock python3 member.py GROUP"""
import os
import signal
import sys
import time

# Use the package of this checkout, unless it is installed.
sys.path.append(os.path.join(sys.path[0], "../../clients/python"))
import miwnode  # noqa: E402


def work(lease: miwnode.Lease) -> None:
    """Run one workload. Keep steps short, and send the token with writes."""
    while True:
        at = time.monotonic()
        if lease.should_stop:
            return
        os.write(1, f"runs {lease.workload} {lease.token} {at}\n".encode())
        lease.wait(0.2)


if len(sys.argv) < 2:
    sys.exit(__doc__)
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
try:
    with miwnode.Client(ttl=5, name=f"python-{os.getpid()}") as client:
        # Exit if the session is lost. By default a member joins again.
        with client.join(sys.argv[1], work, rejoin=False) as member:
            member.wait()
except miwnode.Error as e:
    sys.exit(str(e))
