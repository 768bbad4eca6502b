"""Keeps deleted subsets in gateways until callers in other datacenters have stopped using them.

A subset only selects instances, so serving it for longer allows no further call.

A subset stays for 30 to 60 s. A datacenter whose replication lags by more loses its calls to the subset.

See docs/design/envoy.md.
"""

from collections.abc import Hashable, Mapping
from copy import replace

from proconsul.domain.mesh.config_entries.kinds import SERVICE_RESOLVER, ServiceResolverConfigEntry

type Resolvers = Mapping[str, ServiceResolverConfigEntry]

GRACE_S = 30.0
"""It covers replication to the caller's datacenter, and the grace period of the caller's own cluster."""
KEPT_MAX = 64
"""The limit of deleted subsets for one service. The most recently deleted ones are kept."""


def with_deleted_subsets(
    stored: Resolvers, served: Resolvers, deadlines: dict[Hashable, float], now: float
) -> dict[str, ServiceResolverConfigEntry]:
    """Returns the `stored` resolvers, plus those subsets of `served` whose grace period has not ended.

    Updates `deadlines`, which has the end of each period by service and subset, in seconds like `now`.
    """
    earlier = deadlines.copy()
    deadlines.clear()
    result = dict(stored)
    for service, old in served.items():
        if not old.subsets:
            continue
        new = stored.get(service) or ServiceResolverConfigEntry(SERVICE_RESOLVER, old.name)
        present = new.subsets or {}
        ends = {
            name: earlier.get((service, name), now + GRACE_S)
            for name in old.subsets
            if name not in present
        }
        if kept := [name for name in sorted(ends, key=ends.__getitem__) if now < ends[name]]:
            subsets = {name: old.subsets[name] for name in kept[-KEPT_MAX:]}
            deadlines.update({(service, name): ends[name] for name in subsets})
            result[service] = replace(new, subsets={**subsets, **present})
    return result
