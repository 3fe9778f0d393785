"""Checks and encodes the arguments of requests about a group."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from urllib.parse import quote

from ._errors import ConfigError
from ._http import JSON


def group_path(group: str, action: str = "") -> str:
    # A proxy may decode slashes and resolve dots, which turns a/../b into b.
    if not isinstance(group, str) or not group or "/" in group:
        raise ConfigError(
            f"group is {group!r}: it must be a name without a slash")
    if group in (".", ".."):
        return f"/v1/groups/-{action}?name={group}"
    return f"/v1/groups/{quote(group)}{action}"


def workload_names(workloads: Iterable[str]) -> list[str]:
    if isinstance(workloads, str):
        raise ConfigError(
            f"workloads is a string: did you mean [{workloads!r}]?")
    names = list(workloads)
    for name in names:
        if not isinstance(name, str):
            raise ConfigError(f"a workload is {name!r}: it must be a string")
    return names


def workload_items(
    workloads: Iterable[str] | Mapping[str, float],
) -> list[JSON]:
    names = workload_names(workloads)
    if not isinstance(workloads, Mapping):
        return [{"key": name} for name in names]
    for name, weight in workloads.items():
        if not isinstance(weight, (int, float)) or not 0 < weight < math.inf:
            raise ConfigError(
                f"the weight of {name!r} is {weight!r}: it must be a positive "
                "number")
    return [{"key": name, "weight": workloads[name]} for name in names]
