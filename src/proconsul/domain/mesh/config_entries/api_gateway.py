"""The config entries `api-gateway` and `bound-api-gateway` (`agent/structs/config_entry_gateways.go`).

We know the fields of Consul 1.22 to 2.1 only from its Go client 1.34.5 and from public descriptions, and have
run none of these versions. Where the sources are silent, we choose the reading that allows less. The
capability `MESH_SCHEMA_2_1` guards these fields. `TLS`, `Invert` and `ExtAuthz` are restrictions, so a reader
without that capability gets no such routes, and Consul gets a gateway without listeners.

Those versions add the post-quantum curve if TLS 1.3 is the minimum. We leave that to Envoy and OpenSSL.
"""

import re
from collections.abc import Iterator
from copy import replace
from itertools import combinations
from typing import Annotated, Self, override

from msgspec import UNSET, field, structs

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import GoStruct, Int64, Uint64
from proconsul.domain.catalog.types import ServiceName
from proconsul.domain.codec.json_view import View, json_view
from proconsul.domain.fields import Alias, Later, Tag, ToJson
from proconsul.domain.mesh.config_entries.certificates import (
    FILE_SYSTEM_CERTIFICATE,
    INLINE_CERTIFICATE,
)
from proconsul.domain.mesh.config_entries.ingress_tls import GatewayTLSConfig, GatewayTLSSDSConfig
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionJWTRequirement,
    provider_names,
)
from proconsul.domain.mesh.config_entries.match_checks import (
    hostname_problems,
    jwt_problems,
    name_problems,
    string_problems,
)
from proconsul.domain.mesh.config_entries.service_router import Uint32
from proconsul.domain.mesh.config_entries.status import (
    ControlledEntry,
    EdgeEntry,
    ResourceReference,
    with_default_kind,
)
from proconsul.domain.mesh.config_entries.tls_options import TlsOptions
from proconsul.domain.mesh.config_entries.upstream_config import BackendLimits
from proconsul.util.goquote import go_quote as quote

API_GATEWAY = "api-gateway"
BOUND_API_GATEWAY = "bound-api-gateway"
LISTENERS_MAX = 256
HEADERS_KB_MAX = 8192
"""Envoy refuses a listener with a higher limit."""
LATER_PROTOCOLS = ("http2", "grpc")
"""Listeners with these serve the same as those with `http`. Consul 1.16 lacks them."""
_PORT_MAX = 65535
_LISTENER_NAME = r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*"


class APIGatewayTLSConfiguration(GoStruct, frozen=True, gc=False):
    """The certificates of a listener, and what it accepts from clients."""

    certificates: list[ResourceReference] | None = None
    sds: Annotated[Later[GatewayTLSSDSConfig], Capability.MESH_SCHEMA_2_1] = field(
        default=UNSET, name="SDS"
    )
    max_version: Annotated[str, Alias("tls_max_version")] = ""
    min_version: Annotated[str, Alias("tls_min_version")] = ""
    cipher_suites: list[str] | None = None

    @property
    def is_enabled(self) -> bool:
        """True if any field is set. consul-k8s omits a certificate whose secret is missing."""
        has_sds = bool(self.sds) and self.sds != GatewayTLSSDSConfig()
        return (
            bool(self.certificates)
            or has_sds
            or any((self.min_version, self.max_version, self.cipher_suites))
        )

    @property
    def options(self) -> TlsOptions:
        """The versions and cipher suites."""
        return TlsOptions(self.min_version, self.max_version, self.cipher_suites)

    @property
    def sds_source(self) -> GatewayTLSSDSConfig | None:
        """`sds`, if it is complete and the listener has no other certificates."""
        sds = self.sds
        is_used = sds and sds.cluster_name and sds.cert_resource and not self.certificates
        return sds if sds and is_used else None

    def with_defaults(self, defaults: GatewayTLSConfig) -> Self:
        """Returns the settings with the gateway's. Only `Enabled` and a `CertResource` turn TLS on."""
        if not (self.is_enabled or defaults.enabled or defaults.source.cert_resource):
            return self
        own = GatewayTLSConfig(
            sds=self.sds,
            tls_min_version=self.min_version,
            tls_max_version=self.max_version,
            cipher_suites=self.cipher_suites,
        )
        merged = defaults.overridden(own)
        options = merged.options
        inherits_sds = not self.certificates and merged.source.cert_resource
        return structs.replace(
            self,
            sds=merged.sds if inherits_sds else self.sds,
            min_version=options.tls_min_version or "TLS_AUTO",
            max_version=options.tls_max_version,
            cipher_suites=options.cipher_suites,
        )

    def problems(self) -> Iterator[str]:
        """Yields error messages. A certificate need not exist yet."""
        for certificate in self.certificates or ():
            if certificate.kind not in (INLINE_CERTIFICATE, FILE_SYSTEM_CERTIFICATE):
                yield (
                    f"unsupported certificate kind: {quote(certificate.kind)}, must be "
                    f"'{INLINE_CERTIFICATE}' or '{FILE_SYSTEM_CERTIFICATE}'"
                )
            if not certificate.name:
                yield "certificate reference must have a name"
            yield from name_problems("the Name of a certificate", certificate.name)
        if self.sds and self.sds != GatewayTLSSDSConfig() and not self.sds_source:
            yield "TLS.SDS needs ClusterName and CertResource, and a listener without Certificates"
        yield from self.options.problems()


class ExtAuthzSwitch(GoStruct, frozen=True, gc=False):
    """Whether requests are put to the gateway's external authorizers. A valid one has `enabled`."""

    enabled: bool | None = None

    def problems(self) -> Iterator[str]:
        """Consul takes an empty block for false, which an operator would not expect."""
        if self.enabled is None:
            yield "ExtAuthz.Enabled is required: set it to true or false"


type LaterExtAuthz = Annotated[
    Later[ExtAuthzSwitch], Capability.MESH_SCHEMA_2_1, Capability.BEYOND_CONSUL_2_0
]


class APIGatewayPolicy(GoStruct, frozen=True, gc=False):
    """What a listener demands of the requests to all of its routes."""

    jwt: Annotated[IntentionJWTRequirement | None, Tag.OMIT_EMPTY] = field(default=None, name="JWT")


type _LaterPolicy = Annotated[
    Later[APIGatewayPolicy], Capability.SCHEMA_1_22, Capability.BEYOND_CONSUL_2_0
]


class APIGatewayListener(GoStruct, frozen=True, gc=False):
    """A port of the gateway. `protocol` is "http", "http2", "grpc" or "tcp"."""

    name: str = ""
    hostname: str = ""
    port: Int64 = 0
    protocol: str = ""
    tls: APIGatewayTLSConfiguration = APIGatewayTLSConfiguration()
    override: _LaterPolicy = UNSET
    default: _LaterPolicy = UNSET
    max_request_headers_kb: Annotated[Later[Uint32], Capability.SCHEMA_1_22] = field(
        default=UNSET, name="MaxRequestHeadersKB"
    )

    @property
    def route_protocol(self) -> str:
        """The protocol of the routes that it takes. For a valid listener, it is "http" or "tcp"."""
        return "http" if self.protocol in LATER_PROTOCOLS else self.protocol

    def normalize(self) -> Self:
        """Returns the listener with its protocol in lower case, and with the kinds of its certificates."""
        certificates = with_default_kind(self.tls.certificates, INLINE_CERTIFICATE)
        tls = replace(self.tls, certificates=certificates)
        return structs.replace(self, protocol=self.protocol.lower(), tls=tls)

    def jwt_requirements(self) -> list[IntentionJWTRequirement]:
        """Returns those of `override` and `default` that name a provider."""
        required = (policy.jwt for policy in (self.override, self.default) if policy)
        return [jwt for jwt in required if jwt and jwt.providers]

    def problems(self) -> Iterator[str]:
        """Yields the error messages that do not depend on other listeners."""
        where = f"listener {quote(self.name)}"
        if self.route_protocol not in ("http", "tcp"):
            yield (
                f"unsupported listener protocol {quote(self.protocol)}, must be one of 'tcp', 'http', "
                "'http2', or 'grpc'"
            )
        if self.protocol == "tcp" and self.hostname:
            yield "hostname specification is not supported when using TCP"
        if not 0 < self.port <= _PORT_MAX:
            yield f"listener port {self.port} not in the range 1-{_PORT_MAX}"
        if self.hostname:
            yield from hostname_problems(self.hostname)
        yield from self.tls.problems()
        if self.protocol == "tcp" and (self.jwt_requirements() or self.max_request_headers_kb):
            yield f"{where} needs the protocol http for JWT and MaxRequestHeadersKB"
        if (self.max_request_headers_kb or 0) > HEADERS_KB_MAX:
            yield f"{where}: MaxRequestHeadersKB must be at most {HEADERS_KB_MAX}"
        for jwt in self.jwt_requirements():
            yield from jwt_problems(where, jwt)

    def can_share_port(self, other: APIGatewayListener) -> bool:
        """Returns True if one socket can serve both listeners, and tell their requests apart."""
        return (
            self.route_protocol == other.route_protocol == "http"
            and self.hostname.lower() != other.hostname.lower()
            and self.tls.is_enabled == other.tls.is_enabled
            and (self.max_request_headers_kb or 0) == (other.max_request_headers_kb or 0)
        )


class APIGatewayConfigEntry(ControlledEntry, frozen=True, gc=False):
    """`api-gateway`: the listeners of all gateways with this service name."""

    KIND = API_GATEWAY
    NEEDS = Capability.SCHEMA_1_16

    tls: Annotated[Later[GatewayTLSConfig], Capability.MESH_SCHEMA_2_1, Tag.BY_VALUE] = UNSET
    listeners: Annotated[list[APIGatewayListener] | None, Tag.KEEP_EMPTY] = None
    defaults: BackendLimits = UNSET
    ext_authz: LaterExtAuthz = UNSET

    @property
    def has_later_protocol(self) -> bool:
        """True if a listener has one of `LATER_PROTOCOLS`."""
        return any(listener.protocol in LATER_PROTOCOLS for listener in self.listeners or ())

    def effective_listeners(self) -> list[APIGatewayListener]:
        """Returns the listeners with the TLS settings that they inherit."""
        listeners = self.listeners or []
        if not (defaults := self.tls):
            return listeners
        return [replace(row, tls=row.tls.with_defaults(defaults)) for row in listeners]

    @override
    def normalize(self) -> Self:
        listeners = self.listeners and [listener.normalize() for listener in self.listeners]
        tls = UNSET if self.tls == GatewayTLSConfig() else self.tls  # Go always sends the block.
        return structs.replace(super().normalize(), tls=tls, listeners=listeners)

    @override
    def problems(self) -> Iterator[str]:
        yield from name_problems("Name", self.name)
        yield from super().problems()
        defaults = self.tls or GatewayTLSConfig()
        yield from (f"TLS: {problem}" for problem in defaults.options.problems())
        if self.defaults:
            yield from (f"Defaults: {problem}" for problem in self.defaults.problems())
        if self.ext_authz:
            yield from self.ext_authz.problems()
        listeners = self.effective_listeners()
        if not listeners:
            yield "api gateway must have at least one listener"
        if len(listeners) > LISTENERS_MAX:
            yield f"api gateway must have at most {LISTENERS_MAX} listeners"
        yield from _listener_name_problems([listener.name for listener in listeners])
        for first, second in combinations(listeners, 2):
            if first.port == second.port and not first.can_share_port(second):
                yield (
                    f"listeners {quote(first.name)} and {quote(second.name)} cannot be merged: to share a "
                    "port, they need the protocol http, different hostnames, the same MaxRequestHeadersKB, "
                    "and TLS on both or neither"
                )
        for listener in listeners:
            yield from listener.problems()
            if defaults.enabled and not (listener.tls.certificates or listener.tls.sds_source):
                yield (
                    f"TLS.Enabled applies to all listeners, so give {quote(listener.name)} Certificates "
                    "or SDS, or remove Enabled"
                )

    def certificates(self, kind: str) -> set[str]:
        """Returns the names of the certificates of one kind that the listeners refer to."""
        return {
            certificate.name
            for listener in self.listeners or ()
            for certificate in listener.tls.certificates or ()
            if certificate.kind == kind
        }

    @override
    def jwt_providers(self) -> set[str]:
        required = (jwt for listener in self.listeners or () for jwt in listener.jwt_requirements())
        return {name for jwt in required for name in provider_names(jwt)}

    @override
    def can_read(self, authorizer: Authorizer) -> bool:
        return authorizer.service_read(self.name)


def _listener_name_problems(names: list[str]) -> Iterator[str]:
    for at, name in enumerate(names):
        yield from string_problems(f"Listeners[{at}].Name", name)
        if not re.fullmatch(_LISTENER_NAME, name):
            yield (
                f"listener name {quote(name)} is invalid, must be at least 1 character and contain only "
                "letters, numbers, or dashes, in lower case"
            )
        if name in names[:at]:
            yield f"found multiple listeners with the name {quote(name)}"


def parent_problems(parents: list[ResourceReference]) -> Iterator[str]:
    """Yields what is wrong with the parents of a route. They need not exist yet."""
    for at, parent in enumerate(parents):
        if parent.kind not in ("", API_GATEWAY):
            yield f"unsupported parent kind: {quote(parent.kind)}, must be '{API_GATEWAY}'"
        yield from name_problems(f"Parents[{at}].Name", parent.name)
        yield from string_problems(f"Parents[{at}].SectionName", parent.section_name)
    if len(set(parents)) < len(parents):
        yield "route parents must be unique"


class BoundAPIGatewayListener(GoStruct, frozen=True, gc=False):
    """The routes and the certificates that one listener serves."""

    name: str = ""
    routes: list[ResourceReference] | None = None
    certificates: list[ResourceReference] | None = None


type RoutesByService = dict[ServiceName, list[ResourceReference]]
"""The keys are structs in msgpack, and names in JSON."""


def _services_view(services: RoutesByService | None) -> dict[str, list[View]]:
    by_name = {service.name: routes for service, routes in (services or {}).items()}
    return {name: list(map(json_view, by_name[name])) for name in sorted(by_name)}


class BoundAPIGatewayConfigEntry(EdgeEntry, frozen=True, gc=False):
    """`bound-api-gateway`: the leader derives it from the gateway of the same name and its routes."""

    KIND = BOUND_API_GATEWAY
    NEEDS = Capability.SCHEMA_1_16

    listeners: Annotated[list[BoundAPIGatewayListener] | None, Tag.KEEP_EMPTY] = None
    services: Annotated[
        RoutesByService | None, Tag.KEEP_EMPTY, Tag.NO_FILTER, ToJson(_services_view)
    ] = None
    hash: Annotated[Uint64, Tag.NO_JSON, Tag.NO_FILTER, Tag.NO_COMPARE] = 0
    """Only Consul sets it. It is declared because merging an unknown field would empty `services`."""

    @override
    def can_read(self, authorizer: Authorizer) -> bool:
        return authorizer.service_read(self.name)

    @override
    def can_write(self, authorizer: Authorizer) -> bool:
        return False
