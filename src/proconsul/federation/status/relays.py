"""Explains routes through relays: why a detour is taken, and at which hop a spoke is cut off.

A server cannot probe a relay's links. If the relay's gateway answers and takes part in relaying, its link to
the destination is the only hop that is left. There is no I/O here.

See docs/design/tunnels.md.
"""

from collections.abc import Iterator, Mapping, Sequence
from copy import replace
from dataclasses import dataclass

from msgspec import Struct

from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.diagnosis.findings import Component, FaultPlace
from proconsul.domain.federation.gateway_banner import BANNER_PREFIX
from proconsul.domain.federation.remedies import Clause, investigate, look_there, provided
from proconsul.domain.federation.states import exposed
from proconsul.domain.federation.topology import Topology
from proconsul.federation.status.failures import Failure, SuspectedFault
from proconsul.federation.status.faults import GatewayGroup
from proconsul.federation.status.probed_route import FoundBy, ProbedRoute
from proconsul.federation.transport.routes import parse_hop
from proconsul.rpc.dialer import DialStage
from proconsul.util.quoting import quoted_name

_NO_ANSWER = SuspectedFault.WAN_ADDRESS, SuspectedFault.FIREWALL, SuspectedFault.GATEWAY_DOWN
_TUNNEL_CODES = (
    routes.NO_TUNNEL.code,
    routes.TUNNELS_UNSUPPORTED.code,
    routes.TUNNELS_UNCERTIFIED.code,
)


class ObservedRoute(Struct, frozen=True):
    """What our gateways have shown about their route to one datacenter, which may be our own."""

    gateways: GatewayGroup
    next_hops: tuple[str, ...]
    """The datacenters that our gateways may dial for it, the preferred first."""
    used: frozenset[str] = frozenset()
    """Those that they dial now. It is empty if none leads there, and without relays."""
    ignores_relays: bool = False
    """True if a gateway there has responded like one without the setting."""
    tunnel_obstacle: Failure | None = None
    """Why the gateways there can have no tunnels, according to their banners."""

    def with_banners(self, banners: Sequence[str], topology: Topology) -> ObservedRoute:
        """Adds the responses to `ROUTE_NODE`. A gateway that has the setting wraps its own in HTTP."""
        hops = {parse_hop(banner, self.gateways.datacenter, topology) for banner in banners}
        is_plain = any(banner.startswith(BANNER_PREFIX) for banner in banners)
        return ObservedRoute(self.gateways, self.next_hops, frozenset(hops - {""}), is_plain)

    @property
    def has_link(self) -> bool:
        return self.gateways.datacenter in self.next_hops

    @property
    def dials_address(self) -> bool:
        """True if our gateways dial the datacenter's WAN address, and not only a relay or a tunnel."""
        return self.has_link and not self.gateways.is_outbound_only

    @property
    def via(self) -> str:
        """The relay in use, or "". If our gateways differ, the least preferred route counts."""
        relays = self.used - {self.gateways.datacenter}
        return next((name for name in reversed(self.next_hops) if name in relays), "")


@dataclass(frozen=True, slots=True)
class RelayDiagnosis:
    """`routes` are those from `here`, by destination. A relay that has not joined yet is missing."""

    here: str
    routes: Mapping[str, ObservedRoute]

    def detour(self, there: str, cause: Failure | None = None) -> Failure | None:
        """Returns the warning if calls do not take the first choice. A spoke's first relay is no detour."""
        route = self.routes[there]
        if route.via in ("", route.next_hops[0]):
            return None
        broken = cause or self._broken_hop(route.next_hops[0], there)
        reason = f"calls to {there} take a detour through {route.via}, because {broken.reason}"
        return replace(broken, cause=routes.DETOUR, reason=reason)

    def outage(self, there: str) -> Failure | None:
        """Returns why no relay leads to a silent datacenter, or None if its direct link is at fault."""
        route = self.routes[there]
        own = self.routes[self.here]
        if route.dials_address:
            return None
        if route.has_link:
            return self._broken_link(self.here, there)
        if own.ignores_relays:
            return _ignores_relays(own.gateways)
        failures = [self._broken_hop(relay, there) for relay in route.next_hops]
        # The faults of the relays themselves are also in their own rows.
        first = min(failures, key=lambda failure: failure.gateway_of != there)
        reasons = "; ".join(failure.reason for failure in failures)
        relays = " or ".join(route.next_hops)
        return replace(first, reason=f"calls to {there} go only through {relays}, but {reasons}")

    def with_return_routes(self, rows: Sequence[ProbedRoute]) -> Iterator[ProbedRoute]:
        """If no relay can dial us, this also explains why the datacenters behind them cannot."""
        closed = {
            row.datacenter: problem
            for row in rows
            for problem in row.found_by(FoundBy.RETURN_ROUTE)
            if problem.cause in (routes.UNREACHABLE_FROM_OUTSIDE.code, *_TUNNEL_CODES)
        }
        for row in rows:
            route = self.routes[row.datacenter]
            faults = [problem.cause for problem in row.problems]
            if faults == [routes.NO_RETURN_ROUTE.code] and closed.keys() >= {*route.next_hops}:
                cause = replace(closed[route.next_hops[0]], datacenter=row.datacenter)
                findings = (cause if each in row.problems else each for each in row.findings)
                yield replace(row, findings=tuple(findings))
            else:
                yield row

    def _broken_hop(self, next_hop: str, there: str) -> Failure:
        if next_hop == there:
            return self._broken_link(self.here, there)
        relay = self.routes.get(next_hop)
        if relay is None or next_hop not in relay.used:
            return replace(self._broken_link(self.here, next_hop), cause=routes.RELAY_UNREACHABLE)
        if relay.ignores_relays:
            return _ignores_relays(relay.gateways)
        return self._broken_link(next_hop, there)

    def _broken_link(self, source: str, target: str) -> Failure:
        """If the target answers on another route, its gateway and its address are not suspected."""
        route = self.routes.get(target) or ObservedRoute(GatewayGroup(target, ()), ())
        group = route.gateways
        fault = FaultPlace(Component.GATEWAY, target)
        if group.is_outbound_only:
            relay = self.routes[source]
            fault = FaultPlace.of_link(source, target) if route.used else fault
            return relay.tunnel_obstacle or replace(group.no_tunnel(relay.gateways), fault=fault)
        reason = (
            f"the gateways of {source} get no answer from {group.name} at {group.wan_addresses}"
        )
        suspects: tuple[SuspectedFault, ...] = _NO_ANSWER
        if route.used:
            suspects = (SuspectedFault.FIREWALL,)
            fault = FaultPlace.of_link(source, target)
            reason = f"the link from {source} to {target} is broken: {reason}"
            repair = investigate(
                "repair the network between {source} and {target}", source=source, target=target
            )
            remedy = group.remedies(suspects, source) + provided("it is open", repair)
        elif all(row.is_critical for row in exposed(group.rows)):
            suspects = (SuspectedFault.GATEWAY_DOWN,)
            remedy = group.bring_back()
            reason += f", which is {'reported to be down' if group.rows else 'not registered'}"
        else:
            remedy = provided("you cannot tell why", look_there(target))
            remedy += group.remedies(suspects, source)
        failure = Failure.at(DialStage.SNI, routes.REMOTE_GATEWAY_UNREACHABLE, reason, remedy)
        return replace(failure, suspects=suspects, gateway_of=target, fault=fault)


def _ignores_relays(group: GatewayGroup) -> Failure:
    name = group.datacenter
    nodes = Clause(" and ".join(map(quoted_name, group.nodes)) or group.name)
    return Failure.at(
        DialStage.SNI,
        routes.GATEWAY_IGNORES_RELAYS,
        f"{group.name} knows no relays: its agent is too old, or has not got the setting",
        routes.GATEWAY_IGNORES_RELAYS.remedy_for(datacenter=name, node=nodes),
        gateway_of=name,
        fault=FaultPlace(Component.GATEWAY, name),
    )
