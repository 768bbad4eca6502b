"""Decides what a caller dials to reach a target: its instances, or mesh gateways.

Envoy's configuration, the built-in proxy and the diagnostics all ask `route`. The first rule that applies
decides:

    the target                                     the caller dials
    is in a peer                                   our gateways in the mode `local`, and else the peer's
    is in the caller's datacenter                  the instances
    has the mode `local`, or is in a branch        our gateways
    is in an outbound-only datacenter              our gateways
    is called by the built-in proxy                our gateways, if the mode or the servers use gateways
    has the mode `remote`                          its gateways, but ours behind an HTTP proxy
    has no mode, or the mode `none`                the instances

`connect dial` imports this module, so it must load quickly.
"""

from collections.abc import Callable, Sequence, Sized
from enum import Enum, auto
from typing import NamedTuple, Protocol

lazy from proconsul.domain.mesh.config_entries import kinds


class OwnGateways(Enum):
    """The healthy mesh gateways of the caller's datacenter."""

    NONE = auto()
    PLAIN = auto()
    FEDERATING = auto()
    """At least one also carries the traffic of the servers."""

    @classmethod
    def of(cls, healthy: Sized, federating: Sized) -> OwnGateways:
        return cls.FEDERATING if federating else cls.PLAIN if healthy else cls.NONE


class CallingProxy(NamedTuple):
    datacenter: str
    is_built_in: bool
    """True for `connect proxy` and `connect dial`, and False for Envoy."""


class CallTopology(NamedTuple):
    """The federation as the caller's datacenter sees it. A fact may cost a query, so each is a function."""

    is_branch: Callable[[str], bool]
    is_outbound_only: Callable[[str], bool]
    is_behind_http_proxy: Callable[[], bool]
    own_gateways: Callable[[], OwnGateways]


class _GatewayConfig(Protocol):
    @property
    def mode(self) -> str: ...


class RouteTarget(Protocol):
    """A target of a discovery chain, from an RPC or from the HTTP API."""

    @property
    def datacenter(self) -> str: ...
    @property
    def peer(self) -> object: ...
    @property
    def mesh_gateway(self) -> _GatewayConfig: ...


class FirstHop(Enum):
    INSTANCES = auto()
    OWN_GATEWAYS = auto()
    THEIR_GATEWAYS = auto()


class RouteReason(Enum):
    """The rule that applies. Each value completes the sentence "The call takes this route, because"."""

    SAME_DATACENTER = "it stays in its datacenter"
    MODE = "the gateway mode selects it"
    BRANCH = "a branch chooses its own addresses, which are therefore never dialled"
    OUTBOUND_ONLY = "only tunnels lead to an outbound-only datacenter"
    HTTP_PROXY = "only the gateways can use the site's HTTP proxy"
    BUILT_IN = "connect dial and connect proxy prefer the gateways that know relays and tunnels"


class MeshRoute(NamedTuple):
    first_hop: FirstHop
    reason: RouteReason

    @property
    def has_gateways(self) -> bool:
        return self.first_hop is not FirstHop.INSTANCES

    @property
    def has_own_gateways(self) -> bool:
        return self.first_hop is FirstHop.OWN_GATEWAYS


def route(caller: CallingProxy, target: RouteTarget, topology: CallTopology) -> MeshRoute:
    """Returns what the caller dials first, and why."""
    mode = target.mesh_gateway.mode
    if not target.peer and target.datacenter == caller.datacenter:
        return MeshRoute(FirstHop.INSTANCES, RouteReason.SAME_DATACENTER)
    if mode == "local":
        return MeshRoute(FirstHop.OWN_GATEWAYS, RouteReason.MODE)
    if target.peer:
        return MeshRoute(FirstHop.THEIR_GATEWAYS, RouteReason.MODE)
    if reason := _overriding_reason(caller, target, topology):
        return MeshRoute(FirstHop.OWN_GATEWAYS, reason)
    first_hop = FirstHop.THEIR_GATEWAYS if mode == "remote" else FirstHop.INSTANCES
    return MeshRoute(first_hop, RouteReason.MODE)


def _overriding_reason(
    caller: CallingProxy, target: RouteTarget, topology: CallTopology
) -> RouteReason | None:
    """Returns why a call to another datacenter takes our gateways, although its mode is not `local`."""
    mode = target.mesh_gateway.mode
    if topology.is_branch(target.datacenter):
        return RouteReason.BRANCH
    if topology.is_outbound_only(target.datacenter):
        return RouteReason.OUTBOUND_ONLY
    if mode == "remote" and topology.is_behind_http_proxy():
        return RouteReason.HTTP_PROXY
    if caller.is_built_in and mode != "none":
        own = topology.own_gateways()
        if own is OwnGateways.FEDERATING or (own is OwnGateways.PLAIN and mode == "remote"):
            return RouteReason.BUILT_IN
    return None


def built_in_targets[T: RouteTarget](order: Sequence[T], *, is_pinned: bool) -> list[T]:
    """Returns the targets of a failover order that the built-in proxy tries.

    It calls no peer. A call is pinned if it names a datacenter, and then does not fail over.
    """
    return [target for target in (order[:1] if is_pinned else order) if not target.peer]


def query_gateway_mode(override: str, service: str, mode_of: Callable[[str, str], str]) -> str:
    """Returns the mode for the result of a prepared query, which has no chain.

    `override` is that of the upstream, and `mode_of(kind, name)` that of a config entry.
    """
    return (
        override
        or mode_of(kinds.SERVICE_DEFAULTS, service)
        or mode_of(kinds.PROXY_DEFAULTS, kinds.PROXY_CONFIG_GLOBAL)
    )


def gateway_mode_of(entry: kinds.ConfigEntry | None) -> str:
    """Returns the mesh gateway mode that a config entry sets, or ""."""
    if isinstance(entry, kinds.ServiceConfigEntry | kinds.ProxyConfigEntry):
        return entry.mesh_gateway.mode
    return ""
