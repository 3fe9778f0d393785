"""Leases and group membership from a miwnode cluster.

    client = miwnode.Client()
    with client.lease("mailer") as lease:
        while not lease.should_stop:
            send_next_message(fencing_token=lease.token)

All durations are in seconds. Every exception derives from Error. Diagnostics
go to the logger "miwnode".
"""

from ._client import Client
from ._errors import (
    APIError,
    AuthError,
    ClosedError,
    ConfigError,
    Error,
    LeaseHeldError,
    LeaseLostError,
    SessionLostError,
    StalledError,
    UnavailableError,
)
from ._lease import Lease
from ._member import Member

__all__ = [
    "APIError",
    "AuthError",
    "Client",
    "ClosedError",
    "ConfigError",
    "Error",
    "Lease",
    "LeaseHeldError",
    "LeaseLostError",
    "Member",
    "SessionLostError",
    "StalledError",
    "UnavailableError",
]
