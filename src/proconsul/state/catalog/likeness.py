"""Groups the instances that agree in what the list of services and a topology read from them.

Thousands of instances of a service usually form one group, so these queries need not visit each of them.
"""

import sys
from collections.abc import Iterable
from itertools import islice

from proconsul.domain.catalog.types import NodeService
from proconsul.state.tables import InstanceKey, Likeness, Tables

GROUPS_MAX = 256
"""Bounds the work of a function here, which cannot be interrupted."""


def likeness(row: NodeService) -> Likeness:
    """Returns an instance's key in `Tables.alike_instances`."""
    upstreams = tuple(
        (up.destination_type, up.destination_name, up.datacenter, up.destination_peer)
        for up in row.proxy.upstreams or ()
    )
    calls = (row.proxy.destination_service_name, upstreams) if upstreams else None
    return sys.intern(row.service), tuple(row.tags or ()), calls


def thinned_service(t: Tables, name: str) -> Iterable[InstanceKey]:
    """Returns instances of a service that include the first of each group. `name` is in lower case.

    A group never spans two services, so the sizes of the groups tell when all of them are found. If the
    first `GROUPS_MAX` instances do not reveal all groups, it returns every instance.
    """
    instances = t.service_names.get(name, {})
    rows = (t.services[node][service_id] for node, service_id in islice(instances, GROUPS_MAX))
    groups: dict[Likeness, dict[InstanceKey, None]] = {}
    covered = 0
    for key in map(likeness, rows):
        if key not in groups:
            groups[key] = t.alike_instances[key]
            covered += len(groups[key])
        if covered == len(instances):
            return list(map(min, groups.values()))
    return instances


def representatives(t: Tables, keys: Iterable[InstanceKey]) -> list[InstanceKey]:
    """Returns the first of these instances from each group, in no particular order.

    This cannot be interrupted, so after `GROUPS_MAX` groups it returns all remaining instances.
    """
    pending = set(keys)
    found: list[InstanceKey] = []
    while pending and len(found) < GROUPS_MAX:
        node, service_id = key = pending.pop()
        others = t.alike_instances[likeness(t.services[node][service_id])].keys() & pending
        pending -= others
        found.append(min((key, *others)))
    return [*found, *pending]
