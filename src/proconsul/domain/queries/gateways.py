"""Decides whether the result of a prepared query may be called through mesh gateways.

A gateway sees only the name of a service, and chooses among all its instances. If a query for the tag
`primary` leaves out a healthy replica, the gateway would give it half of the calls, so they have to fail.

A proxy may not read the definition of a query. But a query selects by *labels*, which are the tags and the
metadata of an instance and its node. So a call is safe if each instance that the gateway may choose has the
labels of a selected one. Health is left to the gateway, which also uses instances whose checks only warn.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from proconsul.domain.catalog.types import CheckServiceNode
from proconsul.domain.mesh.rules import health_of, is_terminating

UNSELECTED = "a mesh gateway would also choose instances that the prepared query leaves out"


class InstanceLabels(NamedTuple):
    """The properties by which a query can tell instances apart."""

    tags: frozenset[str]
    meta: frozenset[tuple[str, str]]
    node_meta: frozenset[tuple[str, str]]


def labels_of(rows: Iterable[CheckServiceNode]) -> frozenset[InstanceLabels]:
    """Returns the distinct labels of instances."""
    return frozenset(
        InstanceLabels(
            frozenset(row.service.tags or ()),
            frozenset((row.service.meta or {}).items()),
            frozenset((row.node.meta or {}).items()),
        )
        for row in rows
    )


def gateway_choices(
    proxies: Sequence[CheckServiceNode], behind: Sequence[CheckServiceNode]
) -> frozenset[InstanceLabels]:
    """Returns the labels of the proxies among which a mesh gateway chooses.

    `behind` has the service's plain instances, and matters only if a proxy is a terminating gateway.
    """
    healthy = [row for row in proxies if health_of(row)[0]]
    if not any(health_of(row)[0] for row in behind):
        healthy = [row for row in healthy if not is_terminating(row)] or healthy
    return labels_of(healthy or proxies)


def reaches_only(selected: frozenset[InstanceLabels], choices: frozenset[InstanceLabels]) -> bool:
    """Returns True if a gateway reaches only selected instances.

    Empty `choices` count as unsafe, because ACLs may have hidden them.
    """
    return bool(choices) and choices <= selected
