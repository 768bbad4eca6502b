"""Reduces the resources of a proxy without a valid token to those that decide who may call it."""

from copy import replace

from envoy.config.listener.v3.listener_pb2 import Listener

from proconsul.mesh.envoy.leases import pop_leases
from proconsul.mesh.envoy.resources import (
    CLUSTER,
    ENDPOINT,
    FILTER,
    LISTENER,
    ROUTE,
    SECRET,
    ResourceSet,
    XdsResource,
)
from proconsul.mesh.envoy.tls import LEAF_PREFIX


def enforces_intentions(resource: XdsResource) -> bool:
    """Returns True if a listener accepts the calls for a service."""
    listener = Listener.FromString(resource.body)
    chains = (*listener.filter_chains, listener.default_filter_chain)
    return any(pop_leases(chain).admitted for chain in chains)


def inbound_only(resources: ResourceSet) -> ResourceSet:
    """Returns a partial set: the inbound listeners, what they refer to, and the trust anchors.

    It has no certificate, and no endpoints from the catalog. Envoy keeps its earlier ones.
    """
    kept = list(filter(enforces_intentions, resources.of_type(LISTENER).values()))
    endpoints = resources.of_type(ENDPOINT)
    for url in (ROUTE, FILTER, CLUSTER):
        referring = b"".join(row.body for row in kept)
        rows = resources.of_type(url).values()
        kept += [
            row for row in rows if row.name not in endpoints and row.name.encode() in referring
        ]
    secrets = resources.of_type(SECRET).values()
    kept += [row for row in secrets if not row.name.startswith(LEAF_PREFIX)]
    return replace(ResourceSet.of(kept, resources.problems), is_partial=True)
