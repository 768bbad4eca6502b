"""Binds all gateways of a datacenter with the functions that their proxies use. There is no I/O here."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from copy import replace

from proconsul.domain.catalog.types import CheckServiceNode
from proconsul.domain.diagnosis.edge_summary import PublicCertificate
from proconsul.domain.mesh.config_entries.acme_certificate import AcmeCertificateConfigEntry
from proconsul.domain.mesh.config_entries.api_gateway import (
    APIGatewayConfigEntry,
)
from proconsul.domain.mesh.config_entries.certificates import InlineCertificateConfigEntry
from proconsul.domain.mesh.config_entries.entry import ConfigEntry
from proconsul.domain.mesh.config_entries.extensions.scope import has_gateway_authorizer
from proconsul.domain.mesh.config_entries.http_route import HTTPRouteConfigEntry
from proconsul.domain.mesh.config_entries.resolve import resolve
from proconsul.domain.mesh.config_entries.route_policy import RoutePolicyConfigEntry
from proconsul.domain.mesh.config_entries.status import ResourceReference
from proconsul.domain.mesh.edge.binding import (
    CheckedRoute,
    ListenerBinding,
    RouteEntry,
    bind_checked,
    check_route,
)
from proconsul.domain.mesh.edge.derived import gateway_referents, route_referents
from proconsul.domain.mesh.requests import ServiceConfigRequest
from proconsul.pki.certificates import CertificateError
from proconsul.pki.public_certificates import describe_certificate
from proconsul.util.gocase import go_lower


class BoundEdge:
    """A datacenter's config entries and its instances of API gateways at `now_s`, in Unix seconds."""

    def __init__(
        self,
        datacenter: str,
        entries: Iterable[ConfigEntry],
        instances: Sequence[CheckServiceNode],
        now_s: float,
    ) -> None:
        self.datacenter = datacenter
        self.now_s = now_s
        self._entries = {(entry.KIND, go_lower(entry.name)): entry for entry in entries}
        self.gateways = {entry.name: entry for entry in self.all(APIGatewayConfigEntry)}
        self.instances: dict[str, list[CheckServiceNode]] = {name: [] for name in self.gateways}
        """By the gateway's name. It has each gateway with an entry or an instance."""
        for row in instances:
            gateway = self.get(APIGatewayConfigEntry, row.service.service)
            name = gateway.name if gateway else row.service.service
            self.instances.setdefault(name, []).append(row)
        self.routes = [
            check_route(entry, route_referents(entry, self.find, datacenter))
            for entry in self._entries.values()
            if isinstance(entry, RouteEntry)
        ]
        self.bindings = {
            name: bind_checked(entry, self.routes, gateway_referents(entry, self.find))
            for name, entry in self.gateways.items()
        }
        self.certificates = {
            reference: self._describe(reference)
            for binding in self.bindings.values()
            for bound in binding.listeners
            for reference in bound.certificates
        }

    def find(self, kind: str, name: str) -> ConfigEntry | None:
        return self._entries.get((kind, go_lower(name)))

    def get[E: ConfigEntry](self, entry_type: type[E], name: str) -> E | None:
        entry = self.find(entry_type.KIND, name)
        return entry if isinstance(entry, entry_type) else None

    def all[E: ConfigEntry](self, entry_type: type[E]) -> list[E]:
        return [entry for entry in self._entries.values() if isinstance(entry, entry_type)]

    def listeners(self, gateway: str) -> Sequence[ListenerBinding]:
        """Returns the listeners of a gateway. One without an entry has none."""
        return self.bindings[gateway].listeners if gateway in self.bindings else ()

    def has_authorizer(self, gateway: str) -> bool:
        """Returns True if an Envoy extension gives the gateway an external authorizer."""
        settings = resolve(ServiceConfigRequest(name=gateway), self.find)
        return has_gateway_authorizer(settings.envoy_extensions or ())

    def limited_routes(self) -> set[str]:
        """Returns the names of the routes with a rate limit."""
        return {policy.name for policy in self.all(RoutePolicyConfigEntry) if policy.rate_limit}

    def _describe(self, reference: ResourceReference) -> PublicCertificate:
        public = PublicCertificate()
        entry = self.find(reference.kind, reference.name)
        if isinstance(entry, InlineCertificateConfigEntry):
            with suppress(CertificateError):  # The missing times are reported as a fault.
                public = describe_certificate(entry.certificate)
            is_ordered = self.get(AcmeCertificateConfigEntry, entry.name) is not None
            public = replace(public, renews_itself=is_ordered)
        return replace(public, kind=reference.kind, name=reference.name)


def declared_hosts(route: CheckedRoute) -> tuple[str, ...]:
    """Returns the `Hostnames` of a route in lower case."""
    hostnames = route.entry.hostnames if isinstance(route.entry, HTTPRouteConfigEntry) else None
    return tuple(map(str.lower, hostnames or ()))


def hosts_of(bound: ListenerBinding) -> list[str]:
    """Returns the sorted names and wildcards for which a listener has routes."""
    return sorted({host for attachment in bound.attachments for host in attachment.hostnames})


def called_backends(route: CheckedRoute) -> set[str]:
    """Returns the valid backends that get calls. One with the weight 0 need not run."""
    if not isinstance(route.entry, HTTPRouteConfigEntry):
        return set(route.valid_backends)
    services = (service for rule in route.entry.rules or () for service in rule.services or ())
    return {service.name for service in services if service.weight} - route.invalid_backends
