"""The links from a gateway to the relays, which all its routes without a direct link share (ADR 45).

Envoy checks endpoints once for each cluster. So those routes are aggregates of the same few clusters, and
the number of checks does not depend on the number of destinations.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from envoy.config.cluster.v3.cluster_pb2 import Cluster

from proconsul.mesh.envoy import clusters, link_checks, relays
from proconsul.mesh.envoy.assembly import Part
from proconsul.mesh.envoy.endpoints import Priority
from proconsul.mesh.envoy.settings import Settings


@dataclass(frozen=True, slots=True)
class Uplink:
    """The relays' gateways for either servers or services."""

    suffix: str
    """The end of the clusters' names, by which statistics tell servers from services."""
    relays: tuple[Priority, ...]
    connect_timeout_s: float
    round_trip_ms: int
    for_servers: bool

    @property
    def members(self) -> tuple[str, ...]:
        """The names of the clusters, the preferred first. The last of several relays has its own."""
        kinds = ("checked", "last", "fallback") if len(self.relays) > 1 else ("checked", "fallback")
        return tuple(f"relays~{kind}.{self.suffix}" for kind in kinds)


def uplink_clusters(uplink: Uplink, limits: Mapping[str, int] | None) -> Part:
    """Yields the members of the aggregates. Envoy must get them first.

    The fallback takes the calls before the first checks have ended, if all checks fail, and if the relays
    are of an older release. It contains its endpoints, so that it is ready as soon as an aggregate is.
    """
    *checked, fallback = (_new_member(name, uplink, limits) for name in uplink.members)
    relays.mark_detours(fallback)
    yield clusters.with_inline_endpoints(fallback, uplink.relays)
    if len(uplink.relays) > 1:
        yield from _several_relays(uplink, *checked)
    else:
        yield from _only_relay(uplink, *checked)


def _new_member(name: str, uplink: Uplink, limits: Mapping[str, int] | None) -> Cluster:
    cluster = clusters.new_cluster(name, uplink.connect_timeout_s, for_servers=uplink.for_servers)
    if not uplink.for_servers:
        clusters.set_limits(cluster, Settings(limits))
    return cluster


def _only_relay(uplink: Uplink, cluster: Cluster) -> Part:
    relays.mark_detours(cluster)
    link_checks.check_gateways(cluster, relays.LINK_NAME, uplink.round_trip_ms)
    return clusters.with_endpoints(cluster, uplink.relays)


def _several_relays(uplink: Uplink, earlier: Cluster, last: Cluster) -> Part:
    """No working relay could replace the last. Its slow checks show whether it accepts two headers."""
    relays.mark_detours(earlier, marks=2)
    link_checks.check_routes(
        earlier, relays.LINK_NAME, uplink.round_trip_ms, for_servers=uplink.for_servers
    )
    yield from clusters.with_endpoints(earlier, uplink.relays[:-1])
    relays.mark_detours(last, marks=2)
    has_several = len(uplink.relays[-1].endpoints) > 1
    link_checks.check_addresses(
        last, relays.LINK_NAME, uplink.round_trip_ms, has_several=has_several
    )
    yield from clusters.with_endpoints(last, uplink.relays[-1:])
