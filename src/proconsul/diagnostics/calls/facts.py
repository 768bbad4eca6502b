"""The servers' responses from which a call is evaluated.

`diagnose` reads them here. A request without a response is noted in `missing`, and the collector sends it
before it runs `diagnose` again. The requests are those that `mesh/proxycfg/fetch.py` makes for Envoy.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from typing import Any, NamedTuple

from msgspec import UNSET

from proconsul.diagnostics.calls.handshake import Handshake
from proconsul.diagnostics.calls.report import Hop, shortened
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.acl.enforce import ACLAuthorizationRequest, RemoteACLAuthorizationRequest
from proconsul.domain.diagnosis.causes import calls
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.error_decoder import is_error
from proconsul.domain.errors import AccessDeniedError
from proconsul.domain.federation.remedies import Clause
from proconsul.domain.options import DCSpecificRequest, ServiceSpecificRequest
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
    """All its proxies are those of `connect proxy -register`, whose upstreams are only in its flags."""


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
    ) -> Fact:
        """Returns the instances that pass the filter `subset`, or with `connect` their proxies."""
        request = ServiceSpecificRequest(
            datacenter=datacenter,
            service_name=service,
            connect=connect,
            filter=subset,
            peer_name=peer or UNSET,
        )
        return self.get(methods.HEALTH_SERVICE_NODES, request)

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
