"""The lazy source of facts: the servers' responses about one call.

`diagnose` reads them here. A request without a response is noted in `missing`, and the collector sends it
before it runs `diagnose` again. The requests are those that `mesh/proxycfg/fetch.py` makes for Envoy.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from functools import partial
from typing import Any, NamedTuple

from msgspec import UNSET

from proconsul.diagnostics.calls.handshake import Handshake
from proconsul.diagnostics.calls.report import Hop, shortened
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.acl.enforce import ACLAuthorizationRequest, RemoteACLAuthorizationRequest
from proconsul.domain.catalog.types import MESH_GATEWAY, DatacenterIndexedCheckServiceNodes
from proconsul.domain.diagnosis.causes import calls
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.error_decoder import is_error
from proconsul.domain.errors import AccessDeniedError
from proconsul.domain.federation.remedies import Clause
from proconsul.domain.federation.states import exposed
from proconsul.domain.mesh.call.arrival import InstanceRows
from proconsul.domain.mesh.call.route import CallTopology, OwnGateways
from proconsul.domain.mesh.device_ports import port_text
from proconsul.domain.mesh.requests import ServiceConfigRequest
from proconsul.domain.options import DCSpecificRequest, ServiceDumpRequest, ServiceSpecificRequest
from proconsul.mesh.envoy.settings import Settings
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.util.quoting import escape_marks

CATALOG_PERMISSIONS = "service:read and node:read on all names"


class Dial(StrEnum):
    """Whether the source calls with `connect dial` or `connect proxy`, which register no upstream."""

    NO = ""
    GIVEN = "given"
    ASSUMED = "assumed"
    """The source has no proxy, so it cannot enter the mesh otherwise."""
    PROXY = "proxy"
    """It has a `connect proxy -register`, whose upstreams are only in its flags."""


class MeshCall(NamedTuple):
    """The call to explain. `datacenter` is that of the source."""

    source: str
    destination: str
    datacenter: str
    upstream_datacenter: str = ""
    """If it is set, only upstreams for this datacenter count."""
    upstream_peer: str = ""
    """If it is set, only upstreams for this peer count."""
    source_peer: str = ""
    """If it is set, the source runs in this peer, and `datacenter` is that of the destination."""
    upstream_port: str = ""
    """If it is set, only upstreams with this local port count."""
    path: str = ""
    """If it is set, only HTTP requests for this path count."""
    dial: Dial = Dial.NO
    device_port: int = 0
    """The port of the called device, or 0 for the first or only one."""
    is_udp: bool = False

    @property
    def port_text(self) -> str:
        """The port of the called device, such as `502` or `161/udp`."""
        return port_text(self.device_port, is_udp=self.is_udp)


class Fact(NamedTuple):
    """A response, or the error that came instead. `response` is None exactly if there is an error."""

    response: Any = None
    error: str = ""
    received_at: float = 0.0
    """In Unix seconds."""

    def unknown_hop(self, hop: Hop, permissions: str = CATALOG_PERMISSIONS) -> Hop:
        """Returns the hop that cannot be evaluated without this response, for which `permissions` are
        needed."""
        if is_error(self.error, AccessDeniedError):
            return _denied(
                hop, f"The servers refuse the token: {shortened(self.error)}", permissions
            )
        reason = f"The request to {hop.datacenter} failed: {shortened(self.error)}"
        return hop.unknown(calls.UNANSWERED.found(reason))


class Listed(NamedTuple):
    """A list of instances. It is empty if an error came instead."""

    rows: InstanceRows
    error: str = ""

    def unknown_hop(self, hop: Hop) -> Hop:
        return Fact(error=self.error).unknown_hop(hop)


@dataclass(slots=True)
class Facts:
    """All that is known about one call."""

    call: MeshCall
    authorizer: Authorizer
    """The permissions of the token in the datacenter of the agent that was asked."""
    default_allows: bool
    """The default policy of that agent."""
    now: datetime
    home: str = ""
    node: str = ""
    """The datacenter and the name of that agent. Without them, nothing is measured."""
    sidecars: Mapping[str, Authorizer | None] = field(default_factory=dict)
    """The permissions of that agent's sidecars of the source, by their IDs; None for an unknown token.
    For a call from a peer, they are the sidecars of the destination."""
    can_measure: bool = False
    """True once the servers' responses are complete, since they decide what is worth measuring."""
    misses: int = 0
    """How often a response was wanted and not known."""
    known: dict[str, Fact] = field(default_factory=dict)
    missing: dict[str, tuple[Method | None, Any]] = field(default_factory=dict)
    """Methods and requests, by the key that their response gets in `known`. Handshakes have no method."""

    def get[RequestT](self, method: Method[RequestT], request: RequestT) -> Fact:
        """Returns the response to a read."""
        return self._lookup(method, request)

    def handshake(self, request: Handshake) -> Fact:
        """Returns the result of a TLS handshake from this agent."""
        return self._lookup(None, request)

    def _lookup(self, method: Method | None, request: object) -> Fact:
        key = f"{method} {request!r}"  # requests with lists have no hash
        if key not in self.known:
            self.misses += 1
            self.missing[key] = (method, request)
        return self.known.get(key, Fact(error="it has not been asked"))

    def roots(self, datacenter: str) -> Fact:
        """Returns the roots of the mesh. This needs no permissions, so it shows whether servers answer."""
        return self.get(methods.CONNECT_CA_ROOTS, DCSpecificRequest(datacenter=datacenter))

    def instances(
        self, service: str, datacenter: str, *, connect: bool, subset: str = "", peer: str = ""
    ) -> Listed:
        """Returns the instances that pass the filter `subset`, or with `connect` their proxies."""
        request = ServiceSpecificRequest(
            datacenter=datacenter,
            service_name=service,
            connect=connect,
            filter=subset,
            peer_name=peer or UNSET,
        )
        return self.listed(methods.HEALTH_SERVICE_NODES, request)

    def listed[RequestT](self, method: Method[RequestT], request: RequestT) -> Listed:
        """Returns the `nodes` of a response."""
        found = self.get(method, request)
        return Listed((found.response and found.response.nodes) or (), found.error)

    def states(self, datacenter: str) -> Fact:
        """Returns what a datacenter's servers know about the gateways of all, and about the topology."""
        request = DCSpecificRequest(datacenter=datacenter)
        return self.get(methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, request)

    def _known_states(self, datacenter: str) -> DatacenterIndexedCheckServiceNodes:
        return self.states(datacenter).response or DatacenterIndexedCheckServiceNodes()

    def topology(self, origin: str) -> CallTopology:
        def own_gateways() -> OwnGateways:
            healthy = [row for row in self.gateways(origin, origin).rows if not row.is_critical]
            return OwnGateways.of(healthy, exposed(healthy))

        known = partial(self._known_states, origin)
        return CallTopology(
            is_branch=lambda name: name in (known().branches or ()),
            is_outbound_only=lambda name: name in (known().outbound_only or ()),
            is_behind_http_proxy=lambda: bool(known().is_behind_http_proxy),
            own_gateways=own_gateways,
        )

    def next_hops(self, origin: str, other: str) -> Sequence[str]:
        return (self._known_states(origin).next_hops or {}).get(other, (other,))

    def is_broken(self, source: str, to: str) -> bool:
        """The catalog does not know. `measured` adds what the probes say."""
        return False

    def gateways(self, datacenter: str, listed_in: str) -> Listed:
        if listed_in != datacenter:
            rows = (self._known_states(listed_in).datacenter_nodes or {}).get(datacenter)
            return Listed(rows or (), self.states(listed_in).error)
        request = ServiceDumpRequest(
            datacenter=datacenter, service_kind=MESH_GATEWAY, use_service_kind=True
        )
        return self.listed(methods.INTERNAL_SERVICE_DUMP, request)

    def settings(self, service: str, datacenter: str) -> Fact:
        """Returns the central settings of a service's proxies."""
        request = ServiceConfigRequest(name=service, datacenter=datacenter)
        return self.get(methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG, request)

    def protocol(self, service: str, datacenter: str) -> str:
        found = self.settings(service, datacenter).response
        return Settings(found and found.proxy_config).text("protocol").lower()

    def absent(self, hop: Hop, finding: Finding) -> Hop:
        """Returns a hop that fails for lack of something in the catalog, unless ACLs may be hiding it."""
        if self.authorizer.is_unrestricted():
            return hop.fails(finding)
        if self.authorizer.reads_whole_catalog():  # but policies may be limited to datacenters
            wanted = [ACLAuthorizationRequest(kind, "", "read") for kind in ("service", "node")]
            request = RemoteACLAuthorizationRequest(datacenter=hop.datacenter, requests=wanted)
            permissions = self.get(methods.ACL_AUTHORIZE, request).response
            # If that datacenter is silent, the rows have come from another one.
            if all(permission.allow for permission in permissions or ()):
                return hop.fails(finding)
        return _denied(
            hop, f"The token sees only a part of the catalog. In that part: {finding.reason}"
        )


def _denied(hop: Hop, reason: str, permissions: str = CATALOG_PERMISSIONS) -> Hop:
    values = {"permissions": Clause(escape_marks(permissions))}
    return hop.unknown(calls.HIDDEN.found(reason, datacenter=hop.datacenter, values=values))
