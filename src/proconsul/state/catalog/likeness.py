"""Groups the instances that agree in what the list of services and a topology read from them.

Thousands of instances of a service usually form one group, so these queries need not visit each of them.
"""

import sys
from collections.abc import Iterable

from proconsul.domain.catalog.types import NodeService
from proconsul.state.tables import InstanceKey, Likeness, Tables

GROUPS_MAX = 256


def likeness(row: NodeService) -> Likeness:
    """Returns an instance's key in `Tables.alike_instances`."""
    upstreams = tuple(
        (up.destination_type, up.destination_name, up.datacenter, up.destination_peer)
        for up in row.proxy.upstreams or ()
    )
    calls = (row.proxy.destination_service_name, upstreams) if upstreams else None
    return sys.intern(row.service), tuple(row.tags or ()), calls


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
