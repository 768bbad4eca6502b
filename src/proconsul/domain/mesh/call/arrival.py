"""Decides which instances receive a call: health and failover."""

from collections.abc import Iterable
from copy import replace

from proconsul.domain.catalog.types import CRITICAL, TERMINATING_GATEWAY, WARNING, CheckServiceNode
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.discovery_chain.types import (
    DiscoveryFailover,
    DiscoveryResolver,
)
from proconsul.domain.mesh.local_listeners import is_outbound_only


def health_of(node: CheckServiceNode, *, only_passing: bool = False) -> tuple[bool, int]:
    """Returns whether an instance gets calls, and its weight, which is at least 1."""
    states = {check.status for check in node.checks or ()}
    weight = 1
    if (weights := node.service.weights) is not None:
        weight = weights.warning if WARNING in states else weights.passing
    is_failing = CRITICAL in states or (only_passing and WARNING in states)
    # A weight of 0 asks for no traffic at all, and so does the sidecar of a program that only calls.
    wants_calls = weight > 0 and not (node.service.kind and is_outbound_only(node.service.meta))
    return wants_calls and not is_failing, max(weight, 1)


def is_terminating(node: CheckServiceNode) -> bool:
    """Returns True for a terminating gateway, whose checks say nothing about the services behind it."""
    return node.service.kind == TERMINATING_GATEWAY


def proxy_filter(subset: kinds.ServiceResolverSubset) -> str:
    """Returns the filter for the proxies that accept calls for a subset.

    Every terminating gateway passes, because it applies the subset to the instances behind it. `or` has the
    lowest precedence, so the subset's filter needs no parentheses.
    """
    return subset.filter and f'Service.Kind == "{TERMINATING_GATEWAY}" or {subset.filter}'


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
