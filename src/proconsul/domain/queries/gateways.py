"""Lets a call through mesh gateways reach only the instances that a prepared query selects.

A gateway sees only a server name. So the conditions of a query become a *subset* of its service, which the
servers announce to the called datacenter (docs/design/calls.md). A gateway that lacks the subset closes the
connection.

Gateways of Consul and of older releases know no such subsets, and choose among all instances of a service.
A query selects by *labels*, which are the tags and the metadata of an instance and its node. So a call by the
plain name is safe if each instance that the gateway may choose has the labels of a selected one.
"""

import hashlib
import re
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from msgspec import msgpack

from proconsul.domain.catalog.types import CheckServiceNode
from proconsul.domain.mesh.call.arrival import health_of, is_terminating
from proconsul.domain.queries.types import ServiceQuery
from proconsul.util.gocase import go_lower

UNSELECTED = "a mesh gateway would also choose instances that the prepared query leaves out"
SUBSET_NAME = re.compile(r"query_[0-9a-f]{32}")
"""The subsets of a resolver have no underscore, so their names never collide with these."""
NO_SUBSET = "query_none"
"""No gateway serves it."""


def conditions_of(query: ServiceQuery) -> ServiceQuery:
    """Returns the part of a query that selects instances, in one form for all equivalent queries."""
    return ServiceQuery(
        service=go_lower(query.service),
        only_passing=query.only_passing,
        ignore_check_ids=sorted(set(query.ignore_check_ids or ())),
        tags=sorted(set(map(go_lower, query.tags or ()))),
        node_meta=query.node_meta or {},
        service_meta=query.service_meta or {},
    )


def subset_name(query: ServiceQuery) -> str:
    """Returns the name of the subset for a query. All releases must compute the same one."""
    wanted = conditions_of(query)
    parts = (
        [wanted.service],
        ["passing"] if wanted.only_passing else [],
        wanted.ignore_check_ids or [],
        wanted.tags or [],
        [text for pair in sorted((wanted.node_meta or {}).items()) for text in pair],
        [text for pair in sorted((wanted.service_meta or {}).items()) for text in pair],
    )
    encoded = [[text.encode(errors="surrogateescape") for text in part] for part in parts]
    return "query_" + hashlib.blake2b(msgpack.encode(encoded), digest_size=16).hexdigest()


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
