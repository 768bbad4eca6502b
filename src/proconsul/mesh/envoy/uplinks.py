"""The links from a gateway to the relays, which all its routes without a direct link share.

Envoy checks endpoints once for each cluster. So those routes are aggregates of the same few clusters, and
the number of checks does not depend on the number of destinations.

With several relays, an aggregate has three clusters:

1. All relays but the last, in order, with two headers. They are checked for the banner of the onward
   listener.
2. The last relay, with two headers. It is checked for the same banner, ten times less often.
3. All relays, with one header and without checks. Those that accept no connection are ejected.

A spoke thus notices a fault between itself and a relay, and the relay one between itself and the destination.
Checking every destination through every relay would grow with the square of the sites: with 50 sites, each
spoke would cost the relay 62 connections a second.

See docs/design/tunnels.md.
"""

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
    is_alert: bool

    @property
    def members(self) -> tuple[str, ...]:
        """The names of the clusters, the preferred first. The last of several relays has its own."""
        kinds = ("checked", "last", "fallback") if len(self.relays) > 1 else ("checked", "fallback")
        return tuple(f"relays~{kind}.{self.suffix}" for kind in kinds)


def uplink_clusters(uplink: Uplink, limits: Mapping[str, int] | None) -> Part:
    """Yields the members of the aggregates. Envoy must get them first.

    The fallback takes the calls before the first checks have ended, and if all checks fail.
    It contains its endpoints, so that it is ready as soon as an aggregate is.
    """
    *checked, fallback = (_new_member(name, uplink, limits) for name in uplink.members)
    relays.mark_detours(fallback)
    yield clusters.with_inline_endpoints(fallback, uplink.relays)
    if len(uplink.relays) > 1:
        yield from _checked(uplink, checked[0], uplink.relays[:-1], is_last=False)
        yield from _checked(uplink, checked[1], uplink.relays[-1:], is_last=True)
    else:
        yield from _checked(uplink, checked[0], uplink.relays, is_last=False)


def _new_member(name: str, uplink: Uplink, limits: Mapping[str, int] | None) -> Cluster:
    cluster = clusters.new_cluster(name, uplink.connect_timeout_s, for_servers=uplink.for_servers)
    clusters.limit_segments(cluster)
    if not uplink.for_servers:
        clusters.tolerate_loss(cluster)
        clusters.set_limits(cluster, Settings(limits))
    return cluster


def _checked(
    uplink: Uplink, cluster: Cluster, hops: tuple[Priority, ...], *, is_last: bool
) -> Part:
    """No working relay could replace the last of several. Its checks show whether it accepts two headers."""
    relays.mark_detours(cluster, marks=min(len(uplink.relays), 2))
    link_checks.add_check(
        cluster,
        relays.LINK_NAME,
        uplink.round_trip_ms,
        hops,
        for_servers=uplink.for_servers,
        is_alert=uplink.is_alert and not is_last,
        is_only_route=is_last,
        slowdown=10 if is_last else 1,
    )
    return clusters.with_endpoints(cluster, hops)
