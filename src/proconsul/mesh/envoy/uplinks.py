"""The links from a gateway to the relays, which all its routes without a direct link share (ADR 45).

Envoy checks endpoints once for each cluster. So those routes are aggregates of the same two clusters, and
the number of checks does not depend on the number of destinations.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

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
    def members(self) -> tuple[str, str]:
        """The names of the checked cluster and of the fallback."""
        return f"relays~checked.{self.suffix}", f"relays~fallback.{self.suffix}"


def uplink_clusters(uplink: Uplink, limits: Mapping[str, int] | None) -> Part:
    """Yields the members of the aggregates. Envoy must get them first.

    The fallback takes the calls before the first checks have ended, if all checks fail, and if the relays
    are of an older release. It contains its endpoints, so that it is ready as soon as an aggregate is.
    """
    checked, fallback = (
        clusters.new_cluster(name, uplink.connect_timeout_s, for_servers=uplink.for_servers)
        for name in uplink.members
    )
    if not uplink.for_servers:
        clusters.set_limits(checked, Settings(limits))
        clusters.set_limits(fallback, Settings(limits))
    if len(uplink.relays) > 1:
        relays.mark_detours(checked, marks=2)
        link_checks.check_routes(
            checked, relays.LINK_NAME, uplink.round_trip_ms, for_servers=uplink.for_servers
        )
    else:
        relays.mark_detours(checked)
        link_checks.check_gateways(checked, relays.LINK_NAME, uplink.round_trip_ms)
    relays.mark_detours(fallback)
    yield clusters.with_inline_endpoints(fallback, uplink.relays)
    yield from clusters.with_endpoints(checked, uplink.relays)
