"""The config entry `ingress-gateway` (`agent/structs/config_entry_gateways.go`)."""

from collections.abc import Iterator
from copy import replace
from typing import Annotated, Any, Self, override

from msgspec import UNSET, structs

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import GoStruct, Int64
from proconsul.domain.fields import Later, Tag
from proconsul.domain.mesh.config_entries.entry import WILDCARD, ConfigEntry
from proconsul.domain.mesh.config_entries.headers import HeaderChanges
from proconsul.domain.mesh.config_entries.ingress_tls import (
    GatewayServiceTLSConfig,
    GatewayTLSConfig,
)
from proconsul.domain.mesh.config_entries.service_router import Uint32
from proconsul.domain.mesh.config_entries.upstream_config import (
    PassiveHealthCheck,
    gateway_upstream_config,
)
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote as quote

INGRESS_GATEWAY = "ingress-gateway"
_INGRESS_PROTOCOLS = frozenset({"tcp", "http", "http2", "grpc"})
_DOMAIN_LENGTH_MAX = 255
_LABEL_LENGTH_MAX = 63


class IngressServiceConfig(GoStruct, frozen=True, gc=False):
    """The limits of the services that have none of their own. 0 is not set."""

    max_connections: Uint32 = 0
    max_pending_requests: Uint32 = 0
    max_concurrent_requests: Uint32 = 0
    passive_health_check: Later[PassiveHealthCheck] = UNSET


class IngressService(HeaderChanges, frozen=True, gc=False):
    """A service behind a listener, or `*` for all services with the listener's protocol."""

    name: str = ""
    hosts: list[str] | None = None
    meta: Annotated[dict[str, str] | None, Tag.OMIT_EMPTY] = None
    tls: Later[GatewayServiceTLSConfig] = UNSET
    max_connections: Later[Uint32] = UNSET
    max_pending_requests: Later[Uint32] = UNSET
    max_concurrent_requests: Later[Uint32] = UNSET
    passive_health_check: Later[PassiveHealthCheck] = UNSET

    def own_tls(self, of_listener: GatewayTLSConfig) -> GatewayTLSConfig | None:
        """Returns the settings for the service's hosts; None if they are those of its listener."""
        own = of_listener.overridden(GatewayTLSConfig(sds=self.tls.sds if self.tls else UNSET))
        return None if own.source == of_listener.source else own


class IngressListener(GoStruct, frozen=True, gc=False):
    port: Int64 = 0
    protocol: str = ""
    services: list[IngressService] | None = None
    tls: Later[GatewayTLSConfig] = UNSET


class IngressGatewayConfigEntry(ConfigEntry, frozen=True, gc=False):
    """`ingress-gateway`: the listeners of all gateways that are registered with this name."""

    KIND = INGRESS_GATEWAY
    NEEDS = Capability.NONE

    tls: GatewayTLSConfig = GatewayTLSConfig()
    listeners: Annotated[list[IngressListener] | None, Tag.KEEP_EMPTY] = None
    defaults: Later[IngressServiceConfig] = UNSET

    def certified_ports(self) -> set[int]:
        """Returns the ports whose hosts belong in the certificate that the mesh gives the gateway."""
        listeners = self.listeners or ()
        return {
            listener.port for listener in listeners if self.tls.overridden(listener.tls).enabled
        }

    def upstream_config(self, service: IngressService) -> dict[str, Any]:
        """Returns the limits and the passive health check of a service, as an upstream's `config`."""
        return gateway_upstream_config(self.defaults or IngressServiceConfig(), service)

    @override
    def normalize(self) -> Self:
        listeners = self.listeners and [
            replace(listener, protocol=go_lower(listener.protocol or "tcp"))
            for listener in self.listeners
        ]
        return structs.replace(super().normalize(), listeners=listeners)

    @override
    def problems(self) -> Iterator[str]:
        yield from super().problems()
        yield from self.tls.options.problems()
        if self.defaults and self.defaults.passive_health_check:
            yield from self.defaults.passive_health_check.problems()
        ports: set[int] = set()
        for listener in self.listeners or ():
            services = listener.services or []
            at = f"(listener on port {listener.port})"
            if listener.port in ports:
                yield f"port {listener.port} declared on two listeners"
            ports.add(listener.port)
            if listener.protocol not in _INGRESS_PROTOCOLS:
                yield (
                    "protocol must be 'tcp', 'http', 'http2', or 'grpc'. "
                    f"'{listener.protocol}' is an unsupported protocol"
                )
            if not services:
                yield f"No service declared for listener with port {listener.port}"
            if listener.protocol == "tcp" and len(services) > 1:
                yield (
                    "Multiple services per listener are only supported for L7 protocols, 'http', 'grpc' and"
                    f" 'http2' {at}"
                )
            yield from _listener_problems(listener, self.tls.overridden(listener.tls), at)

    @override
    def can_write(self, authorizer: Authorizer) -> bool:
        return authorizer.mesh_write()

    @override
    def related_services(self) -> set[str]:
        return {
            service.name for listener in self.listeners or () for service in listener.services or ()
        } - {WILDCARD}

    @override
    def linked_names(self) -> Iterator[tuple[str, str]]:
        for listener in self.listeners or ():
            yield from (("Name", service.name) for service in listener.services or ())


def _listener_problems(listener: IngressListener, tls: GatewayTLSConfig, at: str) -> Iterator[str]:
    yield from (f"{problem} {at}" for problem in tls.options.problems())
    hosts: set[str] = set()
    for service in listener.services or ():
        yield from _ingress_service_problems(listener, service, at)
        own = service.own_tls(tls)
        source = (own or tls).source
        if source.cert_resource and not source.cluster_name:
            yield f"TLS.SDS.ClusterName is required if CertResource is set {at}"
        if source.cluster_name and not source.cert_resource:
            yield f"TLS.SDS.CertResource is required if ClusterName is set {at}"
        if own and not service.hosts:
            yield f"A service specifying TLS.SDS.CertResource must have at least one item in Hosts {at}"
        for host in service.hosts or ():
            if host in hosts:
                yield f"Hosts must be unique within a specific listener {at}"
            hosts.add(host)
            yield from _host_problems(host, tls=tls.enabled or own is not None)


def _ingress_service_problems(
    listener: IngressListener, service: IngressService, at: str
) -> Iterator[str]:
    yield from service.header_problems(f"Service {quote(service.name)} {at}")
    if service.passive_health_check:
        yield from service.passive_health_check.problems()
    if listener.protocol == "tcp":
        if service.changes_headers:
            yield f"request and response headers are only valid for http, http2 and grpc protocols {at}"
        if service.name == WILDCARD:
            yield f"Wildcard service name is only valid for protocol = 'http' {at}"
        if service.hosts:
            yield (
                "Associating hosts to a service is not supported for the "
                f"{listener.protocol} protocol {at}"
            )
    if not service.name:
        yield f"Service name cannot be blank {at}"
    if service.name == WILDCARD and service.hosts:
        yield f"Associating hosts to a wildcard service is not supported {at}"


def _host_problems(host: str, *, tls: bool) -> Iterator[str]:
    if host == "*":
        if tls:
            yield (
                "Host '*' is not allowed when TLS is enabled, all hosts must be valid DNS "
                "records to add as a DNSSAN"
            )
        return
    if not _is_domain_name(host):
        yield f"Host {quote(host)} must be a valid DNS hostname"
    if "*" in host.removeprefix("*."):
        yield (
            f"Host {quote(host)} is not valid, a wildcard specifier is only allowed as the "
            "leftmost label"
        )


def _is_domain_name(host: str) -> bool:
    """Returns True if miekg/dns accepts the name: 255 bytes, with labels of 1 to 63 bytes."""
    if len(host) > _DOMAIN_LENGTH_MAX:
        return False
    labels = host.removesuffix(".").split(".") if host != "." else []
    sizes = [len(label.encode("utf-8", "surrogateescape")) for label in labels]
    return (
        bool(host)
        and all(0 < size <= _LABEL_LENGTH_MAX for size in sizes)
        and (sum(sizes) + len(sizes) + 1 <= _DOMAIN_LENGTH_MAX)
    )
