"""Leases and group membership for asyncio.

    async with miwnode.aio.Client() as client:
        async with client.lease("mailer") as lease:
            await send_messages(fencing_token=lease.token)

Work is cancelled when it must stop. The exceptions are those of miwnode.
"""

from ._client import Client
from ._lease import Lease
from ._member import Member

__all__ = ["Client", "Lease", "Member"]
