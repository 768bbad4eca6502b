"""Decides which instances receive a call: health and failover.

`connect dial` imports this module, so it must load quickly.
"""

from collections.abc import Callable, Iterable, Sequence
from copy import replace
from enum import Enum, auto
from typing import NamedTuple

lazy from proconsul.domain.catalog.types import (
    CRITICAL,
    TERMINATING_GATEWAY,
    WARNING,
    CheckServiceNode,
)
lazy from proconsul.domain.mesh.discovery_chain.types import DiscoveryFailover, DiscoveryResolver
lazy from proconsul.domain.mesh.local_listeners import is_outbound_only

type InstanceRows = Sequence[CheckServiceNode]


class ArrivalReason(Enum):
    HEALTHY = auto()
    UNHEALTHY = auto()
    NO_INSTANCE = auto()
    ONLY_CALLERS = auto()
    """All are the sidecars of programs without a port."""


class Arrival(NamedTuple):
    """The instances that are meant to take calls, and those of them that get some."""

    reason: ArrivalReason
    candidates: InstanceRows
    healthy: InstanceRows


class TargetState(Enum):
    """Whether a caller can connect to a target. A target that accepts and then denies the call is `UP`."""

    UP = auto()
    UNKNOWN = auto()
    LAST_RESORT = auto()
    """It is probably down, such as a terminating gateway whose service fails its checks."""
    DOWN = auto()


def arrive(rows: InstanceRows, *, only_passing: bool) -> Arrival:
    """Returns which of these proxies, gateways or external instances get calls."""
    candidates = [row for row in rows if not _only_calls(row)]
    healthy = [row for row in candidates if health_of(row, only_passing=only_passing)[0]]
    if candidates:
        reason = ArrivalReason.HEALTHY if healthy else ArrivalReason.UNHEALTHY
    else:
        reason = ArrivalReason.ONLY_CALLERS if rows else ArrivalReason.NO_INSTANCE
    return Arrival(reason, candidates, healthy)


def fail_over[T](order: Iterable[T], state_of: Callable[[T], TargetState]) -> list[T]:
    """Returns the targets that may get the calls: the first that is up, and the unknown ones before it.

    If there are none, it returns the first last resort. Later targets are not evaluated.
    """
    used = []
    last_resorts = []
    for target in order:
        state = state_of(target)
        if state is TargetState.LAST_RESORT:
            last_resorts.append(target)
        elif state is not TargetState.DOWN:
            used.append(target)
        if state is TargetState.UP:
            break
    return used or last_resorts[:1]


def health_of(node: CheckServiceNode, *, only_passing: bool = False) -> tuple[bool, int]:
    """Returns whether an instance gets calls, and its weight, which is at least 1."""
    states = {check.status for check in node.checks or ()}
    weight = 1
    if (weights := node.service.weights) is not None:
        weight = weights.warning if WARNING in states else weights.passing
    is_failing = CRITICAL in states or (only_passing and WARNING in states)
    # A weight of 0 asks for no traffic at all.
    return weight > 0 and not (is_failing or _only_calls(node)), max(weight, 1)


def _only_calls(node: CheckServiceNode) -> bool:
    return bool(node.service.kind) and is_outbound_only(node.service.meta)


def is_terminating(node: CheckServiceNode) -> bool:
    """Returns True for a terminating gateway, whose checks say nothing about the services behind it."""
    return node.service.kind == TERMINATING_GATEWAY


def proxy_filter(subset_filter: str) -> str:
    """Returns the filter for the proxies that accept calls for a subset.

    Every terminating gateway passes, because it applies the subset to the instances behind it. `or` has the
    lowest precedence, so the subset's filter needs no parentheses.
    """
    return subset_filter and f'Service.Kind == "{TERMINATING_GATEWAY}" or {subset_filter}'


def without_ignored_checks(selected: Iterable[CheckServiceNode]) -> list[CheckServiceNode]:
    """Removes the critical checks from the result of a prepared query. They are its `IgnoreCheckIDs`."""
    return [
        replace(node, checks=[check for check in node.checks or () if check.status != CRITICAL])
        for node in selected
    ]


def failover_order(resolver: DiscoveryResolver) -> tuple[str, ...]:
    """Returns the IDs of a resolver's targets, in the order in which they are tried."""
    failover = resolver.failover or DiscoveryFailover()
    return (resolver.target, *(failover.targets or ()), *(failover.unreachable or ()))
