"""Sends the loads of a member's workloads. The nodes do the averaging."""

from __future__ import annotations

import json
from dataclasses import dataclass
from logging import DEBUG

from ._errors import Error
from ._failure import log
from ._groups import group_path
from ._http import JSON, Exchange
from ._lease import Lease
from ._time import now
from ._transport import Transport

_INTERVAL = 10.0
_TIMEOUT = 5.0  # for the node; it ends before the next sample


@dataclass
class _Grant:
    lease: Lease
    sampled_at: float
    meter: str = ""  # from the last response

    def sample(self, at: float) -> JSON:
        seconds, self.sampled_at = at - self.sampled_at, at
        sample: JSON = {
            "workload": self.lease.workload, "token": self.lease.token,
            "seconds": seconds, "meter": self.meter,
        }
        if (amount := self.lease._load.take()) is not None:
            sample["amount"] = amount
        return sample


class LoadSampler:
    """Only the member's thread calls track and step."""

    def __init__(self, transport: Transport, group: str) -> None:
        self._transport = transport
        self._group = group
        self._grants: list[_Grant] = []
        self._measures = False  # some work has called add_load
        self._due = now() + _INTERVAL

    def track(self, lease: Lease) -> None:
        """Sample the lease until it is released."""
        self._grants.append(_Grant(lease, now()))

    def step(self, session_id: str) -> None:
        """Send samples in the background if they are due.

        It sends nothing before the first add_load.
        """
        if (at := now()) < self._due:
            return
        self._due = at + _INTERVAL
        held = [g for g in self._grants if not g.lease._released]
        self._measures |= any(g.lease._load.used for g in self._grants)
        self._grants = held
        if self._measures:
            grants = [g for g in held if at > g.sampled_at]
            samples = [g.sample(at) for g in grants]
            body = {"session_id": session_id, "samples": samples}
            exchange = Exchange(self._transport.preferred)
            self._transport.threads.try_start(
                lambda: self._send(exchange, body, grants))

    def _send(
        self, exchange: Exchange, body: JSON, grants: list[_Grant],
    ) -> None:
        # Transport.call would repeat it during an outage, and let its outcome
        # change the node and the pace of the keep-alives.
        try:
            response = exchange.post(
                group_path(self._group, "/loads"), json.dumps(body),
                self._transport.config.token, _TIMEOUT, _TIMEOUT + 1)
        except Error as e:
            log(DEBUG, "cannot report the loads of %r: %s", self._group, e)
            return
        for grant, meter in zip(grants, response.get("meters", ())):
            grant.meter = meter
