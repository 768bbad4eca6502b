"""Follows a call to one target, and says whether it arrives and is let in. There is no I/O here.

All reports about calls get their verdicts here, from either source of facts. The results have no text,
because what-if evaluates many thousands of them.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol

from proconsul.diagnostics.calls.facts import Listed
from proconsul.diagnostics.calls.report import Verdict
from proconsul.domain.catalog import types as catalog
from proconsul.domain.mesh.call.access import (
    CallAccess,
    CalledSide,
    Caller,
    Decision,
    Enforcer,
    Policy,
    Reason,
    decide,
)
from proconsul.domain.mesh.call.arrival import (
    Arrival,
    ArrivalReason,
    InstanceRows,
    arrive,
    is_terminating,
    proxy_filter,
)
from proconsul.domain.mesh.call.route import CallingProxy, CallTopology, MeshRoute, route
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.domain.mesh.discovery_chain.types import DiscoveryTarget
from proconsul.domain.peering.imported_names import names_of
from proconsul.mesh.envoy.settings import Settings


class CallFacts(Protocol):
    """A source of facts. It shows only what the token may read, and never blocks."""

    def topology(self, origin: str) -> CallTopology:
        """Returns the federation as the proxies of `origin` see it."""

    def next_hops(self, origin: str, other: str) -> Sequence[str]:
        """Returns the datacenters that the gateways of `origin` may dial for `other`, the preferred first."""

    def is_broken(self, source: str, to: str) -> bool:
        """Returns True if the direct link is known not to work."""

    def gateways(self, datacenter: str, listed_in: str) -> Listed:
        """Returns a datacenter's mesh gateways, as the servers of `listed_in` know them."""

    def instances(
        self, service: str, datacenter: str, *, connect: bool, subset: str = "", peer: str = ""
    ) -> Listed:
        """Returns the instances that pass the filter `subset`, or with `connect` their proxies."""

    def protocol(self, service: str, datacenter: str) -> str:
        """Returns the protocol that config entries give to a service's proxies, or ""."""


class Stage(NamedTuple):
    """The gateways, proxies or instances of which a call passes one."""

    hop: str
    datacenter: str
    listed: Listed
    arrival: Arrival
    is_behind_gateway: bool

    @property
    def is_down(self) -> bool:
        return not (self.listed.error or self.arrival.healthy)

    @property
    def verdict(self) -> Verdict:
        """Unlike sidecars, gateways use unhealthy endpoints if they have no others (Envoy's panic mode)."""
        if self.arrival.healthy:
            return Verdict.WORKS
        is_tried = self.is_behind_gateway and self.arrival.reason is ArrivalReason.UNHEALTHY
        return Verdict.UNKNOWN if self.listed.error or is_tried else Verdict.FAILS


class Leg(NamedTuple):
    """The stages of a call to one target."""

    target: DiscoveryTarget
    route: MeshRoute
    is_linked: bool
    """False if no working link leads from the caller or its gateways to the target's datacenter."""
    gateways: Sequence[Stage]
    proxies: Stage
    """Those that accept the call. For a peer's service, they are the peer's gateways."""
    external: Stage | None
    """The instances behind terminating gateways, if those get calls."""

    @property
    def healthy(self) -> int | None:
        """The number of proxies at which calls arrive, or None if that is unknown."""
        stages = (*self.gateways, self.proxies, self.external)
        if not self.is_linked or any(stage and stage.is_down for stage in stages):
            return 0
        return None if self.proxies.listed.error else len(self.proxies.arrival.healthy)


class ProxyVerdict(NamedTuple):
    """Whether the proxies of a service let a caller in. `decision` is that of the strictest one."""

    access: CallAccess
    decision: Decision


def stage_of(
    hop: str,
    datacenter: str,
    listed: Listed,
    *,
    only_passing: bool = False,
    is_behind_gateway: bool = False,
) -> Stage:
    """Evaluates the health of a list of instances."""
    arrival = arrive(listed.rows, only_passing=only_passing)
    return Stage(hop, datacenter, listed, arrival, is_behind_gateway)


def follow(
    facts: CallFacts, caller: CallingProxy, target: DiscoveryTarget, selected: Listed | None
) -> Leg:
    """Follows a call. `selected` are the proxies that a prepared query has chosen, if it is for one."""
    here = caller.datacenter
    there = target.datacenter
    way = route(caller, target, facts.topology(here))
    gateways = [own_gateways(facts, here)] if way.has_own_gateways else []
    if peer := target.peer:
        listed = selected or facts.instances(target.service, here, connect=True, peer=peer)
        named = listed._replace(rows=list(filter(names_of, listed.rows)))
        return Leg(target, way, True, gateways, stage_of("remote-gateway", here, named), None)
    if way.has_own_gateways:
        is_linked, later = _beyond_own_gateways(facts, here, there)
        gateways += later
    elif way.has_gateways:  # The caller dials them itself, so it gets no relay.
        is_linked = there in facts.next_hops(here, there) and not facts.is_broken(here, there)
        listed = facts.gateways(there, here)
        is_listed = listed.rows or listed.error
        gateways = [
            stage_of("remote-gateway", there, listed if is_listed else facts.gateways(there, there))
        ]
    else:
        is_linked = here == there or not facts.is_broken(here, there)
    return Leg(target, way, is_linked, gateways, *destination(facts, target, selected))


def own_gateways(facts: CallFacts, datacenter: str) -> Stage:
    """Evaluates the mesh gateways that the proxies of a datacenter dial."""
    return stage_of("local-gateway", datacenter, facts.gateways(datacenter, datacenter))


def _beyond_own_gateways(facts: CallFacts, here: str, there: str) -> tuple[bool, list[Stage]]:
    """Returns whether a link leads there, and the gateways of the relay and of the target."""

    def passed(hop: str, name: str) -> Stage:
        return stage_of(hop, name, facts.gateways(name, here), is_behind_gateway=True)

    last = next_hop(facts, here, there, lambda name: not passed("relay", name).is_down)
    # If no relay works, the most promising one explains why.
    relays = [
        passed("relay", name)
        for name in ([last] if last else facts.next_hops(here, there))
        if name != there
    ]
    relays.sort(key=lambda stage: list(Verdict).index(stage.verdict))
    return bool(last), [*relays[:1], passed("remote-gateway", there)]


def next_hop(facts: CallFacts, origin: str, other: str, can_relay: Callable[[str], bool]) -> str:
    """Returns how the gateways of `origin` reach `other`: that name if directly, the last relay, or ""."""
    hops = facts.next_hops(origin, other)
    source = origin
    for hop in hops:
        if facts.is_broken(source, hop) or (hop != other and not can_relay(hop)):
            continue
        if hop == other or not facts.is_broken(hop, other):
            return hop
        if other not in hops and source == origin:
            source = hop  # Without a direct link, the first relay takes the detour.
    return ""


def destination(
    facts: CallFacts, target: DiscoveryTarget, selected: Listed | None
) -> tuple[Stage, Stage | None]:
    """Returns a target's proxies, and the instances behind them if terminating gateways get calls."""
    name = target.service
    there = target.datacenter
    strict = target.subset.only_passing
    listed = selected or facts.instances(
        name, there, connect=True, subset=proxy_filter(target.subset.filter)
    )
    proxies = stage_of("destination", there, listed, only_passing=strict)
    others = [row for row in proxies.arrival.healthy if not is_terminating(row)]
    if len(others) == len(proxies.arrival.healthy):
        return proxies, None
    behind = facts.instances(name, there, connect=False, subset=target.subset.filter)
    external = stage_of(
        "external-service", there, behind, only_passing=strict, is_behind_gateway=True
    )
    if external.is_down and others:  # The other proxies get all calls.
        return proxies._replace(arrival=proxies.arrival._replace(healthy=others)), None
    return proxies, external


def admit(
    facts: CallFacts,
    caller: Caller,
    service: str,
    datacenter: str,
    *,
    policy: Policy,
    proxies: Callable[[], InstanceRows],
) -> ProxyVerdict:
    """Decides a call at each of a service's healthy `proxies`. Without any, it assumes an Envoy."""

    def decided_by(enforcer: Enforcer) -> Decision:
        return decide(caller, CalledSide(service, datacenter, enforcer), policy)

    strictest = decided_by(Enforcer.OTHER)
    if strictest.reason not in (Reason.NEEDS_HTTP, Reason.NEEDS_ENVOY):  # All proxies agree.
        return ProxyVerdict(strictest.access, strictest)
    central = facts.protocol(service, datacenter)
    enforcers = {_enforcer(row, central) for row in proxies()} or {_envoy(central)}
    decisions = [decided_by(enforcer) for enforcer in reversed(Enforcer) if enforcer in enforcers]
    is_mixed = len({decision.access for decision in decisions}) > 1
    return ProxyVerdict(CallAccess.DEPENDS if is_mixed else decisions[0].access, decisions[0])


def _enforcer(proxy: catalog.CheckServiceNode, central: str) -> Enforcer:
    if not proxy.service.kind or is_connect_proxy(proxy):
        return Enforcer.OTHER
    return _envoy(served_protocol(proxy.service, central))


def _envoy(protocol: str) -> Enforcer:
    return Enforcer.ENVOY_HTTP if protocol in HTTP_PROTOCOLS else Enforcer.ENVOY_TCP


def served_protocol(proxy: catalog.NodeService, central: str) -> str:
    """Returns the protocol that a proxy takes. "" is TCP that nobody has chosen."""
    if proxy.kind == catalog.CONNECT_PROXY:
        return Settings(proxy.proxy.config).text("protocol").lower() or central
    return central if proxy.kind == catalog.TERMINATING_GATEWAY else "tcp"


def is_connect_proxy(proxy: catalog.CheckServiceNode) -> bool:
    """Recognises `connect proxy -register` by its heartbeat, which Consul's command names alike."""
    service = proxy.service
    has_heartbeat = any(check.check_id == f"{service.id}-ttl" for check in proxy.checks or ())
    is_sidecar = service.proxy.upstreams or service.proxy.destination_service_id
    return service.kind == catalog.CONNECT_PROXY and has_heartbeat and not is_sidecar
