"""The config entries `api-gateway` and `bound-api-gateway` (`agent/structs/config_entry_gateways.go`)."""

from __future__ import annotations

from typing import Annotated, Self, TypeAlias

from msgspec import UNSET, field
from msgspec.structs import replace
from typing_extensions import override

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import GoStruct, Int64, Uint64
from proconsul.domain.catalog.types import ServiceName
from proconsul.domain.codec.json_view import View, json_view
from proconsul.domain.fields import Later, Tag, ToJson
from proconsul.domain.mesh.config_entries.certificates import INLINE_CERTIFICATE
from proconsul.domain.mesh.config_entries.intention_permissions import IntentionJWTRequirement
from proconsul.domain.mesh.config_entries.status import (
    ControlledEntry,
    EdgeEntry,
    ResourceReference,
    with_default_kind,
)

API_GATEWAY = "api-gateway"
BOUND_API_GATEWAY = "bound-api-gateway"


class APIGatewayTLSConfiguration(GoStruct, frozen=True, gc=False):
    """A listener uses TLS if it names certificates."""

    certificates: list[ResourceReference] | None = None
    max_version: str = ""
    min_version: str = ""
    cipher_suites: list[str] | None = None


class APIGatewayPolicy(GoStruct, frozen=True, gc=False):
    """What a listener demands of the requests to all of its routes."""

    jwt: Annotated[IntentionJWTRequirement | None, Tag.OMIT_EMPTY] = field(default=None, name="JWT")


class APIGatewayListener(GoStruct, frozen=True, gc=False):
    """A port of the gateway. `protocol` is "http" or "tcp"."""

    name: str = ""
    hostname: str = ""
    port: Int64 = 0
    protocol: str = ""
    tls: APIGatewayTLSConfiguration = APIGatewayTLSConfiguration()
    override: Annotated[Later[APIGatewayPolicy], Capability.SCHEMA_1_22] = UNSET
    default: Annotated[Later[APIGatewayPolicy], Capability.SCHEMA_1_22] = UNSET
    max_request_headers_kb: Annotated[Later[Uint64], Capability.SCHEMA_1_22] = field(
        default=UNSET, name="MaxRequestHeadersKB"
    )

    def normalize(self) -> Self:
        """Returns the listener with its protocol in lower case, and with the kinds of its certificates."""
        certificates = with_default_kind(self.tls.certificates, INLINE_CERTIFICATE)
        tls = replace(self.tls, certificates=certificates)
        return replace(self, protocol=self.protocol.lower(), tls=tls)


class APIGatewayConfigEntry(ControlledEntry, frozen=True, gc=False):
    """`api-gateway`: the listeners of all gateways with this service name."""

    KIND = API_GATEWAY
    NEEDS = Capability.SCHEMA_1_16

    listeners: Annotated[list[APIGatewayListener] | None, Tag.KEEP_EMPTY] = None

    @override
    def normalize(self) -> Self:
        listeners = self.listeners and [listener.normalize() for listener in self.listeners]
        return replace(super().normalize(), listeners=listeners)

    @override
    def can_read(self, authorizer: Authorizer) -> bool:
        return authorizer.service_read(self.name)


class BoundAPIGatewayListener(GoStruct, frozen=True, gc=False):
    """The routes and the certificates that one listener serves."""

    name: str = ""
    routes: list[ResourceReference] | None = None
    certificates: list[ResourceReference] | None = None


RoutesByService: TypeAlias = dict[ServiceName, list[ResourceReference]]
"""The keys are structs in msgpack, and names in JSON."""


def _services_view(services: RoutesByService | None) -> dict[str, list[View]]:
    by_name = {service.name: routes for service, routes in (services or {}).items()}
    return {name: list(map(json_view, by_name[name])) for name in sorted(by_name)}


class BoundAPIGatewayConfigEntry(EdgeEntry, frozen=True, gc=False):
    """`bound-api-gateway`: the leader derives it from the gateway of the same name and its routes."""

    KIND = BOUND_API_GATEWAY
    NEEDS = Capability.SCHEMA_1_16

    listeners: Annotated[list[BoundAPIGatewayListener] | None, Tag.KEEP_EMPTY] = None
    services: Annotated[RoutesByService | None, Tag.KEEP_EMPTY, ToJson(_services_view)] = None

    @override
    def can_read(self, authorizer: Authorizer) -> bool:
        return authorizer.service_read(self.name)

    @override
    def can_write(self, authorizer: Authorizer) -> bool:
        return False
