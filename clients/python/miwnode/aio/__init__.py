"""Leases and group membership for asyncio.

    async with miwnode.aio.Client() as client:
        async with client.lease("mailer") as lease:
            await send_messages(fencing_token=lease.token)

Work is cancelled when it must stop. The exceptions are those of miwnode.
The client's own threads do the I/O, so a busy loop does not delay renewals.
After blocking the loop, call lease.check().

The client cancels the work again if asyncio.wait_for has dropped the
cancellation, as it can before Python 3.12, or if the lease is lost and the
work has caught CancelledError and continued. It does not interrupt an except
or finally clause that handles the cancellation. After ten repeats it logs an
error and cancels at most once a second. A loop with a bare "except:" thus
keeps running without its lease: write "except Exception:".

Cancellation does not stop a call in asyncio.to_thread, or a task that the work
does not await. Wait for those before the work ends.
"""

from ._client import Client
from ._lease import Lease
from ._member import Member

__all__ = ["Client", "Lease", "Member"]
